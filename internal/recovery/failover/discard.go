package failover

import (
	"context"
	"slices"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
)

// orDiscard names the flag, but no command: it deletes data, so an operator must not paste it unread.
const orDiscard = "free space, or, if you cannot, add --discard --dry-run to see what a fail-back without room deletes"

const planAgain = "run it again to see a new plan"

func (t *task) resyncs() bool { return t.step == Yield || t.step == Resync }

func (s *side) resyncLacksSpace() bool { return s.resync().ID != "" && s.status.FullDisk != "" }

// resync returns the job that fills a new copy next to the open one, or zero.
func (s *side) resync() (job api.Job) {
	if s.open() {
		job, _ = lists.Find(s.status.Jobs, func(j api.Job) bool { return j.Type == events.JobResync })
	}
	return job
}

// crowdingResyncs returns the job IDs, by directory, of all resyncs that run at nodes with a full disk. A fail-back
// with --discard cancels them, because any of them would use up the space that it frees at that node.
func crowdingResyncs(pairs []*pair) map[events.DirectoryName]string {
	full := map[string]bool{}
	ids := map[events.DirectoryName]string{}
	for _, p := range pairs {
		if p.here.status.FullDisk != "" {
			full[p.here.Node] = true
		}
	}
	for _, p := range pairs {
		if id := p.here.resync().ID; id != "" && full[p.here.Node] {
			ids[p.name] = id
		}
	}
	return ids
}

// cancels reports whether a directory still runs a resync that the move cancels to free space, as --discard allows.
func (g Goal) cancels(p *pair) bool {
	id := g.abandoned[p.name]
	return id != "" && id == p.here.resync().ID
}

// freesSpaceFor reports whether a directory's report of a full disk may soon end, because the move cancels resyncs or
// has already deleted this directory's old copy. A host takes a moment to notice the free space.
func (g Goal) freesSpaceFor(p *pair) bool {
	// announced is true if the move's plan gives up the history here, and an emptied copy is unpromotable.
	emptied := g.Discard && g.announced[p.name] && p.here.status.Unpromotable
	return len(g.abandoned) > 0 || emptied
}

// emptiesFirst reports whether the plan deletes the old copy before the new one is made. That needs [Goal.Discard].
func (t *task) emptiesFirst() bool { return t.resyncs() && t.tight }

// checkSource returns giveUp, the step that gives up this site's history of a directory, if that step is safe. Without
// --discard it always is, because the old writes are kept as conflict images. With --discard they are deleted. The plan
// that the operator has seen must then have announced the deletion, and the other site must serve an undamaged copy, so
// that the last good copy is not lost.
func (g Goal) checkSource(p *pair, giveUp Step) decision {
	if !g.Discard {
		return decision{step: giveUp}
	}
	there := &p.there
	serves := there.takesWrites() && there.open() && there.status.Recovery == nil
	switch {
	case g.announced != nil && !g.announced[p.name]: // announced is nil while the plan is being made
		return because(Blocked, "it needs a resync, and the plan did not say what that deletes; %s", planAgain)
	case p.peer.client == nil:
		return because(Blocked, "--discard needs an operator's context of site %s, to see that its copy is whole", p.peer.Site)
	case !serves:
		return because(Unknown, "--discard needs site %s to serve it as the primary", p.peer.Site)
	case len(there.status.Quarantined) > 0 || there.status.NeedAttention():
		return because(Blocked, "its copy at site %s is damaged, so the one here is not discarded", p.peer.Site).
			try(p.peer.place().Step("status"))
	}
	return decision{step: giveUp}
}

// discardDanger returns the warning that says what a fail-back with --discard deletes of this directory, or "" if
// nothing is lost.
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

// discardedSizes returns the size in bytes of each old copy at this site that the move is going to delete. It returns
// nil without --discard.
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

// dueResyncs returns the directories whose resync may be requested now. Normally, these are all that need one.
//
// With --discard, space is short. The directories whose running resync must be cancelled to free space are then
// returned first. After that, dueResyncs returns one directory at a time, and only while no other directory is being
// copied.
func (m *Move) dueResyncs() []*task {
	due := m.at(Resync)
	if !m.Discard || len(due) == 0 {
		return due
	}
	crowding := slices.DeleteFunc(slices.Clone(due), func(t *task) bool { return !m.cancels(t.pair) })
	if len(crowding) > 0 {
		return crowding
	}
	copying := func(t *task) bool {
		s := &t.here.status
		if t.ended() {
			return false
		}
		beingFilled := s.State == stateResync || s.Unpromotable
		justRequested := t.sent == Resync && !t.wasReady
		return beingFilled || justRequested || t.step == Unknown
	}
	if m.count(copying) > 0 {
		return nil
	}
	return due[:1]
}

// cancelResync cancels a directory's running resync to free space. The host drops the new copy, and the old copy stays.
func (m *Move) cancelResync(ctx context.Context, t *task) error {
	r := api.JobVerbRequest{ID: m.abandoned[t.name], Verb: events.JobCancel}
	return fault.Ignore(fault.Busy, api.JobControl.Do(ctx, m.Here.HostOnce(t.here.Directory), r)) // Busy: it is ending anyway
}
