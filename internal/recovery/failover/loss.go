package failover

import (
	"context"
	"slices"

	"golang.org/x/sync/errgroup"

	"tidemark/internal/admin"
	"tidemark/internal/base/lists"
)

// assessLosses finds out what the move would give up, and records it with each directory for the plan. Before a resync,
// it compares the two histories. Before a forced promotion, it asks the peers whether one of them has a better copy or
// may still take writes.
func (m *Move) assessLosses(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, m.requestTimeout()/2) // the other checks need the rest of the time
	defer cancel()
	tasks := m.at(Force, Yield, Resync, Overrule)
	errs := make([]error, len(tasks))
	var group errgroup.Group
	group.SetLimit(admin.ConcurrentCallsMax)
	for i, t := range tasks {
		group.Go(func() error {
			switch {
			case t.step != Force:
				t.assessed = m.lossOf(ctx, t.pair, t.step)
			case !t.here.open(): // the copy's host would ask the peers, but the copy is not open
			case t.there.takesWrites() && t.peer.client != nil: // the better copy is known to be the primary there
				var others admin.OtherCopies
				others, errs[i] = m.Here.AskPeers(ctx, t.here.Directory)
				t.others.MayWrite = others.MayWrite
			default:
				t.others, errs[i] = m.Here.AskPeers(ctx, t.here.Directory)
				// AskPeers does not wait for a sole peer that is the lost primary. So with one peer, an empty result does not
				// prove that the peer takes no writes.
				t.askedPeers = errs[i] == nil && len(m.peers) > 1
			}
			return nil
		})
	}
	_ = group.Wait() // none returns an error
	for i, t := range tasks {
		if errs[i] != nil && len(m.peers) > 1 {
			// Without the peers' answers, any of them may still take writes.
			t.others.MayWrite = lists.Map(m.peers, func(p *peer) string { return p.Site })
			m.notes.Add(t.name.String(), "whether another site has more is not known; a smaller scope leaves more time to ask")
		}
	}
}

// leavesPrimary reports whether another site would still take writes after a forced promotion here. If all peers were
// asked, their answers decide. Without an operator's access to a site, only its answer shows whether it has been
// replaced and so takes no writes.
func (t *task) leavesPrimary() bool {
	return t.others.Better.TakesWrites() || (!t.askedPeers && t.there.takesWrites())
}

// leavesNamesake reports whether the site that would still take writes has only a namesake. A fail-over without force
// is then no alternative.
func (t *task) leavesNamesake() bool {
	if !t.leavesPrimary() || t.others.Better.TakesWrites() {
		return false
	}
	return unrelated(&t.here, &t.there) || t.namesakeSite() != nil
}

func (s *side) takesWrites() bool { return s.primary() && !replaced(s) }

// lossOf returns what a step would give up of a directory with two histories: the writes of this site since the split
// or, for Overrule, those of the other site. Where possible, it deducts the writes that gateways have also sent to the
// site whose history is kept.
func (m *Move) lossOf(ctx context.Context, p *pair, step Step) *admin.Loss {
	lost := givenUp(p, step)
	sides := p.here.status.Sides()
	exactSplitWithPeer := sides != nil && sides.CommonExact && sides.Peer == p.peer.Site
	if lost.Entries == 0 || !exactSplitWithPeer || !p.there.open() {
		return lost
	}
	ctx, cancel := context.WithTimeout(ctx, m.requestTimeout()/3) // the step itself needs the rest of the time
	defer cancel()
	here := admin.Journal{Site: m.Here, Stream: p.here.status.Stream}
	there := admin.Journal{Site: p.peer.client, Stream: p.there.status.Stream}
	if step == Overrule {
		lost.DeductShared(ctx, there, here, sides.Common, sides.Theirs.End)
	} else {
		lost.DeductShared(ctx, here, there, sides.Common, sides.Ours.End)
	}
	return lost
}

// lostPeer returns the site from which a forced move has taken a directory, if that site does not answer. Otherwise, it
// returns nil. The result need not be t.peer, because t.peer is a third site if only that site shows a copy.
func (m *Move) lostPeer(t *task) *peer {
	if !m.Force || (t.there.primary() && !t.replacedThere()) {
		return nil
	}
	// Try each site that some record names as the former primary.
	candidates := []string{t.forcedOver}
	if replaces := t.here.status.Replaces; replaces != nil {
		candidates = append(candidates, replaces.Site)
	}
	if t.lost != nil {
		candidates = append(candidates, t.lost.Site)
	}
	for _, site := range append(candidates, t.peer.Site) {
		if p := m.silentPeer(site); p != nil {
			return p
		}
	}
	return nil
}

// silentPeer returns the peer of a name if it does not answer the operator or this site, and otherwise nil.
func (m *Move) silentPeer(site string) *peer {
	i := slices.IndexFunc(m.peers, func(p *peer) bool { return p.Site == site })
	if i >= 0 && (m.theirs[i].err != nil || isUnreachable(m.available, site)) {
		return m.peers[i]
	}
	return nil
}
