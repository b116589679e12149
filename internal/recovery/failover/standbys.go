package failover

import (
	"context"
	"slices"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/proto/api"
)

// standbys describes the other masters of a replica. They are rebuilt after its resync, and a primary takes no writes
// until a quorum is whole. The zero value lets a switch go ahead.
type standbys struct {
	lacking int    // for a quorum
	copied  uint64 // changes while they are filled
}

// observeStandbys finds out, for each replica at this site, how many more of its standbys need a whole copy before it
// has a quorum and could take writes as a primary. It skips a replica if policy reports that its copies agree, unless
// the replica may just have been resynced. Policy's report is outdated just after a resync, which rebuilds the
// standbys.
func (m *Move) observeStandbys(ctx context.Context) {
	b, err := m.Here.Connect()
	if err != nil || m.Force {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, m.requestTimeout()/3)
	defer cancel()
	var group errgroup.Group
	group.SetLimit(admin.ConcurrentCallsMax)
	for _, p := range m.view.pairs {
		cluster := p.here.Cluster
		if cluster == nil || p.here.primary() || p.here.status.State != stateReplaying {
			continue
		}
		t := m.byPath[p.name.Path]
		// The replica may have been resynced if it was not ready yet, and this move has sent a request for it or waited for
		// it.
		mayBeResynced := t != nil && !t.wasReady && (t.sent != "" || slices.Contains(t.steps, Wait))
		if cluster.Outcome == events.OutcomeAgreed && !mayBeResynced {
			continue
		}
		group.Go(func() error {
			// The owner's copy is one member of the quorum, and standbys must supply the rest.
			p.standbys.lacking = cluster.Quorum - 1
			for _, n := range cluster.Nodes {
				if p.standbys.lacking > 0 && n.Node != cluster.Owner && isRunningMaster(n) {
					seat := events.SeatID{Directory: p.here.ID, Node: n.Node}
					s, _ := api.DirectoryStatus.Call(ctx, api.ToSeat(b.Conn(), seat), api.Nothing{})
					p.standbys.add(&s, p.here.status.Position.Position.Tag())
				}
			}
			return nil
		})
	}
	_ = group.Wait() // a standby that does not answer is not whole
}

// add counts a standby with the status s towards the quorum if its copy is whole, and adds the progress of a standby
// that is still being filled. owner is the tag of the owner's copy. A standby with another tag has not noticed the
// owner's resync yet, and does not count.
func (all *standbys) add(s *api.Status, owner events.Tag) {
	if s.State == stateReplaying && s.Position.Position.Tag() == owner {
		all.lacking--
	}
	if s.Progress != nil {
		// The sum mixes units, because it serves only to show that the copying advances.
		all.copied += s.Progress.Bytes + s.Progress.Objects
	}
}

func isRunningMaster(m api.Member) bool { return m.Role == events.Master && m.State != api.MemberGone }
