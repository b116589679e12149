package failover

import (
	"context"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// orDiscard names the flag, but no command: it deletes data, so an operator must not paste it unread.
const orDiscard = "free space, or, if you cannot, add --discard --dry-run to see what a fail-back without room deletes"

func (t *task) resyncs() bool { return t.step == Yield || t.step == Resync }

func (s *side) resyncLacksSpace() bool {
	return s.open() && s.status.State == stateResync && s.status.FullDisk != ""
}

// stagedBytes returns how much a running resync has copied.
func (s *side) stagedBytes() uint64 {
	job, _ := lists.Find(s.status.Jobs, func(j api.Job) bool { return j.Type == events.JobResync })
	return job.Cur
}

// emptiesFirst reports whether the old copy has to go before the new one is made. That needs [Goal.Discard].
func (t *task) emptiesFirst() bool { return t.resyncs() && (t.tight || t.here.resyncLacksSpace()) }

// checkSource returns the step that gives up this site's history, unless it would discard what may be the last good copy.
func (g Goal) checkSource(p *pair, giveUp Step) decision {
	switch there := &p.there; {
	case !g.Discard:
	case p.peer.client == nil:
		return because(Blocked, "--discard needs an operator's context of site %s, to see that its copy is whole", p.peer.Site)
	case !there.primary() || !there.open() || replaced(there) || there.status.Recovery != nil:
		return because(Unknown, "--discard needs site %s to serve it as the primary", p.peer.Site)
	case len(there.status.Quarantined) > 0 || there.status.NeedAttention():
		return because(Blocked, "its copy at site %s is damaged, so the one here is not discarded", p.peer.Site).try(p.peer.place().Command("status"))
	}
	return decision{step: giveUp}
}

// discardDanger says what only this site has.
func (t *task) discardDanger() (text string) {
	switch lost := t.expectedLoss(); {
	case !lost.Known:
		text = "whatever only this site has is deleted for good; how much is not known"
	case lost.Entries > 0:
		text = quantity.Size(lost.Bytes) + " of changes that only this site has are deleted for good"
	case t.emptiesFirst():
		text = "site " + t.peer.Site + " has all its changes"
	}
	if t.emptiesFirst() {
		text += "; its trash here is deleted, and this site has no copy until the sync ends"
	}
	return text
}

// discardedSizes returns the bytes of each old copy that the move is going to delete.
func (m *Move) discardedSizes(ctx context.Context) map[*task]uint64 {
	if !m.Discard {
		return nil
	}
	sizes := map[*task]uint64{}
	directories := lists.Map(m.at(Yield, Resync), func(t *task) api.Directory { return t.here.Directory })
	for _, a := range admin.CallHosts(ctx, m.Here, directories, api.ImageList) {
		for _, image := range a.Reply {
			if !admin.IsLocal(image) && image.ConflictOf == "" {
				sizes[m.byPath[a.Directory.Path]] += image.UsedBytes
			}
		}
	}
	return sizes
}

// dueResyncs returns the directories whose resync may be requested now. With [Goal.Discard] that is one, once no other is
// being copied. One that has run out of space comes first.
func (m *Move) dueResyncs() []*task {
	due := m.at(Resync)
	if !m.Discard || len(due) == 0 {
		return due
	}
	stuck := func(t *task) bool { return t.step == Resync && t.here.resyncLacksSpace() && !t.emptied }
	copying := func(t *task) bool {
		s := &t.here.status
		return !t.ended() && !stuck(t) && (s.State == stateResync || s.Unpromotable || t.step == Unknown || t.sent == Resync && !t.wasReady)
	}
	if m.count(copying) > 0 {
		return nil
	}
	if t, found := lists.Find(due, stuck); found {
		return []*task{t}
	}
	return due[:1]
}

// empty deletes this site's copy, which a first sync then fills.
func (m *Move) empty(ctx context.Context, t *task, here *side) error {
	err := api.MirrorEmpty.Do(ctx, m.Here.HostOnce(here.Directory), api.EmptyRequest{End: here.status.Position.Position})
	if rpc.IsNoResponder(err) {
		return fault.New(fault.NotReady, "node %s does not discard its copy; releases up to 0.4.0 cannot: %w", here.Node, err)
	}
	t.emptied = err == nil
	return err
}
