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

// observeStandbys asks the standbys of the replicas that may have no quorum. Policy's outcome is not enough, because it is
// outdated just after a resync.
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
		mayBeResynced := t != nil && !t.wasReady && (t.sent != "" || slices.Contains(t.steps, Wait))
		if cluster.Outcome == events.OutcomeAgreed && !mayBeResynced {
			continue
		}
		group.Go(func() error {
			p.standbys.lacking = cluster.Quorum - 1 // the owner counts too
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

// add counts a standby. One that has not noticed the resync yet is in another tag than its owner.
func (all *standbys) add(s *api.Status, owner events.Tag) {
	if s.State == stateReplaying && s.Position.Position.Tag() == owner {
		all.lacking--
	}
	if s.Progress != nil {
		all.copied += s.Progress.Bytes + s.Progress.Objects
	}
}

func isRunningMaster(m api.Member) bool { return m.Role == events.Master && m.State != api.MemberGone }
