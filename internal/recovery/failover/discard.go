package failover

import (
	"context"
	"errors"
	"slices"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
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

// crowdingResyncs returns the IDs of all resyncs at the nodes that lack space. Any of them would take what is freed there.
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

// cancels reports whether a directory still runs a resync that the move abandons.
func (g Goal) cancels(p *pair) bool {
	id := g.abandoned[p.name]
	return id != "" && id == p.here.resync().ID
}

// freesSpaceFor reports whether a lack of space may pass, because the move cancels resyncs or has emptied this copy. A
// host takes a moment to notice that.
func (g Goal) freesSpaceFor(p *pair) bool {
	emptied := g.Discard && g.announced[p.name] && p.here.status.Unpromotable
	return len(g.abandoned) > 0 || emptied
}

// emptiesFirst reports whether the plan deletes the old copy before the new one is made. That needs [Goal.Discard].
func (t *task) emptiesFirst() bool { return t.resyncs() && t.tight }

// checkSource returns the step that gives up this site's history, unless it would discard what the plan has not
// announced, or what may be the last good copy.
func (g Goal) checkSource(p *pair, giveUp Step) decision {
	if !g.Discard {
		return decision{step: giveUp}
	}
	there := &p.there
	serves := there.takesWrites() && there.open() && there.status.Recovery == nil
	switch {
	case g.announced != nil && !g.announced[p.name]:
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
// being copied. Before that, all whose resync is to be cancelled are due.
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

// cancelResync makes the host drop the new copy. The old one stays.
func (m *Move) cancelResync(ctx context.Context, t *task) error {
	r := api.JobVerbRequest{JobRequest: api.JobRequest{ID: m.abandoned[t.name]}, Verb: events.JobCancel}
	return fault.Ignore(fault.Busy, api.JobControl.Do(ctx, m.Here.HostOnce(t.here.Directory), r)) // it is ending by itself
}

// checkReleases blocks the directories that would have to be emptied at a node that cannot do that.
func (m *Move) checkReleases(ctx context.Context, hostOf func(events.DirectoryID) api.Target) {
	for _, t := range m.tasks {
		if t.emptiesFirst() && cannotEmpty(ctx, hostOf(t.here.ID), t.here.primary()) {
			t.block(because(Blocked, "it does not fit twice, and node %s runs a release that cannot delete the old copy first; upgrade that node, or free space", t.here.Node).
				as(fault.NoSpace).try(hints.Here("df")))
		}
	}
}

// cannotEmpty reports whether a host is older than [api.MirrorEmpty]. No node reports its release, so it sends a request
// that is always refused: no copy ends at that position, and no image lacks a name. Only replicas serve the former, so a
// primary gets another request of the same release.
func cannotEmpty(ctx context.Context, host api.Target, primary bool) bool {
	host = api.Probe(host, func() error { return errors.ErrUnsupported })
	if primary {
		return errors.Is(api.ImagePurge.Do(ctx, host, api.ImageRequest{}), errors.ErrUnsupported)
	}
	return errors.Is(api.MirrorEmpty.Do(ctx, host, api.EmptyRequest{End: ^events.Position(0)}), errors.ErrUnsupported)
}
