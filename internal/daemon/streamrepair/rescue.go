package streamrepair

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/vfs"
	"tidemark/internal/cluster/site"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd"
)

// Rescue is the plan for turning one node of a cluster into a site.
type Rescue struct {
	Site        string             `json:"site"`
	Node        string             `json:"node"`
	LostNodes   []string           `json:"lost_nodes"`
	Directories []RescuedDirectory `json:"directories"`
	// Warnings are about the whole site.
	Warnings []prose.Text `json:"warnings"`
	// Kept is the folder to which the node's NATS store moves.
	Kept string `json:"kept"`

	store    *natsd.Rescue
	moveAway []string // folders of copies that cannot be opened
}

// PlanRescue plans to turn one surviving node of a cluster into a site of its own. It prepares the streams of the new
// site in a staging NATS store, and leaves the node's own store unchanged. data is the node's data folder, on which no
// server may be running. The caller must then call [Rescue.Execute] or [Rescue.Discard].
func PlanRescue(ctx context.Context, cfg natsd.Config, data string) (*Rescue, error) {
	if _, err := site.Examine(data); err != nil { // an unmounted folder of copies would look empty
		return nil, err
	}
	store, err := natsd.BeginRescue(ctx, cfg)
	if err != nil {
		return nil, err
	}
	r := &Rescue{Node: store.Node, Kept: store.OldStore, Directories: []RescuedDirectory{}, Warnings: []prose.Text{}, store: store}
	for _, stream := range store.Incomplete {
		r.Warnings = append(r.Warnings, prose.Sprintf("the last messages of stream %s cannot be read", stream))
	}
	err = r.repairDraft(ctx, data)
	if err == nil {
		err = withPrivateServer(store.Draft, func(b *bus.Bus) error { return r.prepare(ctx, b, data) })
	}
	if err != nil {
		return nil, errors.Join(err, store.Discard())
	}
	return r, nil
}

// repairDraft rebuilds, in the staging store (the draft), the site's streams that are damaged or missing. In a cluster
// of more than three nodes, this node may have had no replica of a stream.
func (r *Rescue) repairDraft(ctx context.Context, data string) error {
	plan, err := PlanRepair(ctx, r.store.Draft, data)
	if err != nil || len(plan.refills) == 0 {
		return err
	}
	for _, lost := range plan.Lost {
		r.Warnings = append(r.Warnings, "lost: "+lost)
	}
	// The rescue is only being planned, and the operator has not confirmed it yet. So no copy's folder may be moved
	// now.
	plan.moveAway = nil
	return plan.Execute(ctx, r.store.Draft)
}

// prepare decides from which data, and in which role, each directory continues at the surviving node, and notes that in
// r. It then publishes the facts that retire the lost nodes and assign every directory to the survivor. b is connected
// to the staging store of the rescue, so the node's own streams do not change.
func (r *Rescue) prepare(ctx context.Context, b *bus.Bus, data string) error {
	s, err := takeSurvey(ctx, b, data)
	if err != nil {
		return err
	}
	c := s.cluster(r.Node)
	at := now()
	c.incomplete = r.store.Incomplete
	r.Site = c.site.Name
	r.LostNodes = c.lostNodes()
	if c.retired[r.Node] {
		r.Warnings = append(r.Warnings, prose.Sprintf("node %s was being removed from the site, and is given nothing: start it with another --node", r.Node))
	}

	facts := c.retirementFacts(at)
	for _, d := range existing(s.directories()) {
		local, err := inspect(ctx, b, d, site.Node{Data: data}.ReplicaDir(d.id))
		if err != nil {
			return prose.About(d.name.String(), err)
		}
		rescued := c.decide(d, s.evidenceFor(d.id), local)
		if rescued.moveCopyAway {
			r.moveAway = append(r.moveAway, local.folder)
		}
		r.Directories = append(r.Directories, rescued)
		takeOver := c.takeOverFacts(d, s.evidenceFor(d.id), rescued, at)
		facts[events.StreamDirectories] = append(facts[events.StreamDirectories], takeOver...)
	}

	for _, stream := range slices.Sorted(maps.Keys(facts)) {
		for _, f := range facts[stream] {
			if _, err := b.Publish(ctx, stream, f); err != nil {
				return err
			}
		}
	}
	return nil
}

// inspect returns what this node has of a directory: the copy in folder, and how far the journal continues that copy
// from its checkpoint. It reads both as the directory's next owner will.
func inspect(ctx context.Context, b *bus.Bus, d *directory, folder string) (local localData, err error) {
	local.folder = folder
	copied, err := store.Summarize(vfs.OS(), folder)
	switch {
	case errors.Is(err, store.ErrNotFound): // the node has no copy
	case fault.CodeOf(err) == fault.Corrupt, err == nil && copied.Syncing:
		local.unusable = true
	case err != nil:
		return local, err
	default:
		local.copy = copied
		local.content, local.openErr = newContentCheck(folder)
	}

	_, err = b.State(ctx, events.LocalStream(d.name, d.id))
	if ignoreMissing(err) != nil {
		return local, err
	}
	local.hasLocalJournal = err == nil
	if err := local.scanJournal(ctx, b, d); err != nil {
		return local, err
	}
	// After a first sync, a copy is consistent only from the position Reach on. For any other copy, Reach is zero.
	if local.end.Position >= local.copy.Reach {
		return local, nil
	}

	// The copy's first sync has not reached a consistent state, so the journal is read again without the copy.
	local = localData{folder: folder, hasLocalJournal: local.hasLocalJournal, unusable: true}
	err = local.scanJournal(ctx, b, d)
	return local, err
}

var errBreak = errors.New("the journal does not continue")

// scanJournal reads a directory's journal from the checkpoint of the local copy on, for as long as the copy could apply
// it. It sets end and tags to what the copy would have afterwards. It sets broken if the journal lacks messages or has
// another history. If an entry needs a parcel or restore point that this node does not have, it sets both broken and
// lacksContent.
func (local *localData) scanJournal(ctx context.Context, b *bus.Bus, d *directory) error {
	local.end = local.copy.Committed
	local.tags = local.copy.Tags
	log, err := b.ExistingLog(ctx, events.JournalStream(d.name, d.id))
	if err != nil {
		local.broken = local.end.Position > 0
		return ignoreMissing(err)
	}
	state, err := log.State(ctx)
	if err != nil {
		return err
	}
	from := local.copy.Sequence + 1
	trimmed := state.First > from
	local.broken = trimmed || state.Last < max(local.copy.Sequence, local.copy.SafeSequence)
	if trimmed || state.Last < local.copy.Sequence {
		return nil
	}

	// The reading begins with the copy's last message, if the journal still has it, to check that both have one history.
	err = log.ReadTo(ctx, max(local.copy.Sequence, state.First, 1), state.Last, func(m bus.Message) error {
		message, err := events.DecodeJournal(m.Data)
		isNew := m.Sequence >= from
		switch {
		case errors.Is(err, events.ErrFormat):
			return fmt.Errorf("%w; a newer version of Tidemark has written it: rescue with that one", err)
		case err != nil:
			return errBreak
		case !isNew && !message.Ends().Same(local.end), isNew && !message.Follows(local.end):
			return errBreak
		}
		if isNew && local.openErr == nil && !local.content.canApply(message) {
			local.lacksContent = true
			return errBreak
		}
		if claim, ok := message.(*events.TagClaimed); ok && isNew {
			local.tags = append(local.tags, *claim)
		}
		local.end = message.Ends()
		return nil
	})
	if errors.Is(err, errBreak) || errors.Is(err, bus.ErrGap) {
		local.broken = true
		err = nil
	}
	return err
}

// Discard leaves the node as it was.
func (r *Rescue) Discard() error { return r.store.Discard() }

// Execute turns the data folder of a cluster's node into that of a site with one node. After a crash, the folder is
// either that site or still the cluster's node.
func (r *Rescue) Execute(ctx context.Context) error {
	moves := &Plan{moveAway: r.moveAway}
	if err := moves.Execute(ctx, r.store.Draft); err != nil {
		return err
	}
	return r.store.Commit(r.LostNodes)
}
