package notifier

import (
	"context"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/cluster/lease"
)

// leaseTick is how often leases are thought about. The log is asked only about those that are overdue.
const leaseTick = 100 * time.Millisecond

// watchLeases revokes the leases that are forfeit, until ctx ends. It never waits for the log: a late tick is taken
// for a process that was stopped.
func (s *Service) watchLeases(ctx context.Context, heartbeats *nats.Subscription) {
	select {
	case <-s.leased:
	case <-ctx.Done():
		return
	}
	var running sync.WaitGroup
	defer running.Wait()
	var examined sync.Map // by Key, while that is under way
	tick := time.NewTicker(leaseTick)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		s.mu.Lock()
		s.noteReconnects()
		suspects := s.roster.Leases.Suspects(s.state, time.Now())
		s.mu.Unlock()
		for _, k := range suspects {
			if _, busy := examined.LoadOrStore(k, true); !busy {
				running.Go(func() { s.examine(ctx, k, heartbeats); examined.Delete(k) })
			}
		}
	}
}

// noteReconnects gives a fresh grace if heartbeats were missed, however briefly. It runs under the lock.
func (s *Service) noteReconnects() {
	if n := s.bus.Conn().Stats().Reconnects; n != s.reconnects {
		s.reconnects = n
		s.roster.Leases.Refresh(time.Now())
	}
}

// examine looks at a lease, and revokes it if it is forfeit. Whatever fails is tried again at the next tick.
func (s *Service) examine(ctx context.Context, k Key, heartbeats *nats.Subscription) {
	record, err := lease.Look(ctx, s.bus, k.Node, k.Service)
	if err != nil {
		return
	}
	now := time.Now()
	if unread, _, _ := heartbeats.Pending(); unread > 0 {
		return // one of them may speak for it
	}
	revocation := s.saw(k, record, now)
	if revocation == nil {
		return
	}
	revocation.RevokedBy = s.node.Name
	if sequence, err := lease.Replace(ctx, s.bus, record.Sequence, revocation); err == nil {
		s.log.Warn("lease revoked", "node", k.Node, "of", k.Service, "incarnation", revocation.Incarnation)
		s.saw(k, lease.Record{Sequence: sequence, Incarnation: revocation.Incarnation, Ended: true}, time.Now())
	}
}

// saw is [Leases.Saw], and wakes the watch for a lease that is over.
func (s *Service) saw(k Key, record lease.Record, now time.Time) *events.LeaseEnded {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.noteReconnects()
	revocation := s.roster.Leases.Saw(k, record, now)
	if s.roster.Leases.Over(k, s.state.Instances[k].Incarnation) {
		wake(s.beat)
	}
	return revocation
}
