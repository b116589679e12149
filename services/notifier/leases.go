package notifier

import (
	"context"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/cluster/lease"
)

const (
	// overdue is when two renewals in a row have failed to come.
	overdue = 1250 * time.Millisecond
	// outage is a pause of the log that no election explains: there was no quorum.
	outage = 6 * time.Second
)

// tenant is what a notifier knows of the lease of an incarnation that lives by the log. All times are when this
// notifier learned something, by its own clock.
type tenant struct {
	incarnation string
	taken       uint64
	said        events.LeaseState // by its newest heartbeat; zero if none was heard
	heard       time.Time
	renewed     time.Time // when it told of a renewal that was stored
	// unsure is when a term may have begun of which the log knows nothing.
	unsure time.Time
	record lease.Record
	since  time.Time // when record was first read; zero if none was
	over   bool      // for good
}

// Leases decides which leases are revoked. It does no I/O, and reads no clock.
type Leases struct {
	// FailureTimeout is set before the first call.
	FailureTimeout events.FailureTimeout

	silence time.Duration // allowed where nothing better is known
	tenants map[Key]*tenant
	last    time.Time // of the last tick
	// The log was heard to take renewals, none of them overdue, from steady to took.
	steady, took time.Time
}

// NewLeases starts listening at a time.
func NewLeases(silence time.Duration, now time.Time) *Leases {
	return &Leases{silence: silence, tenants: map[Key]*tenant{}, last: now, steady: now, took: now}
}

// wait is how long a lease must go without a renewal: never less than it can be good.
func (l *Leases) wait() time.Duration { return l.FailureTimeout.Scale(events.LeaseWait) }

// tenant returns nil for an instance that does not live, or has no lease.
func (l *Leases) tenant(s *State, k Key, now time.Time) *tenant {
	i := s.Instances[k]
	if !i.Alive || i.Lease == 0 {
		delete(l.tenants, k)
		return nil
	}
	if t := l.tenants[k]; t == nil || t.incarnation != i.Incarnation {
		l.tenants[k] = &tenant{incarnation: i.Incarnation, taken: i.Lease, heard: now, renewed: now, unsure: now}
	}
	return l.tenants[k]
}

// Heard notes a heartbeat.
func (l *Leases) Heard(s *State, h *events.Heartbeat, now time.Time) {
	t := l.tenant(s, Key{h.Node, h.Service}, now)
	if t == nil || t.incarnation != h.Incarnation || h.Lease == nil {
		return
	}
	if h.Lease.Alone {
		t.unsure = now
	}
	if t.said.Stored != 0 && h.Lease.Stored > t.said.Stored {
		t.renewed = now
		l.logTook(now)
	}
	t.heard = now
	t.said.Stored, t.said.Attempt = max(t.said.Stored, h.Lease.Stored), max(t.said.Attempt, h.Lease.Attempt)
}

func (l *Leases) logTook(now time.Time) {
	if now.Sub(l.took) > l.FailureTimeout.Scale(outage) {
		l.Refresh(now) // those who were cut off from each other do not all find back at once
	}
	if now.Sub(l.took) > overdue {
		l.steady = now
	}
	l.took = now
}

// Refresh gives everybody a fresh grace: this process could not have heard them.
func (l *Leases) Refresh(now time.Time) {
	for _, t := range l.tenants {
		t.unsure = now
	}
}

// Suspects returns the instances whose leases are to be looked at. It is called many times a second: a longer pause
// means that this process was stopped.
func (l *Leases) Suspects(s *State, now time.Time) []Key {
	if now.Sub(l.last) > overdue {
		l.Refresh(now)
	}
	l.last = now
	var suspects []Key
	for k := range s.Instances {
		if t := l.tenant(s, k, now); t != nil && !t.over && now.Sub(t.renewed) > overdue {
			suspects = append(suspects, k)
		}
	}
	return suspects
}

// Saw notes what the subject of a lease held, and returns the revocation that is to replace just that, or nil.
func (l *Leases) Saw(k Key, record lease.Record, now time.Time) *events.LeaseEnded {
	t := l.tenants[k]
	if t == nil {
		return nil
	}
	// A POSITIONS that was made anew counts from one again. No answer is as old as a long silence.
	succeeded := record.Incarnation != t.incarnation && record.Incarnation == t.record.Incarnation && record.Attempt > t.record.Attempt
	t.over = t.over || succeeded && now.Sub(t.heard) > l.silence
	if t.since.IsZero() || record != t.record {
		t.record, t.since = record, now
	}
	t.over = t.over || record.Supersedes(t.incarnation, t.taken)
	if t.over || !l.forfeit(t, now) {
		return nil
	}
	return &events.LeaseEnded{Node: k.Node, Service: k.Service, Incarnation: t.incarnation, At: events.InstantOf(now)}
}

// forfeit reports whether the term of the record has run out, and its holder is to blame and not the log.
func (l *Leases) forfeit(t *tenant, now time.Time) bool {
	silence := now.Sub(t.heard)
	switch {
	case min(now.Sub(t.unsure), now.Sub(t.renewed)) < l.wait(), now.Sub(l.last) > overdue:
		return false
	case t.said.Stored == 0 && silence < l.silence:
		return false // never heard: when a whole site starts, each node is to get its directories back
	case now.Sub(l.took) > overdue:
		// The log may have no quorum, and would store a revocation when the living are back.
		return silence > l.silence && now.Sub(t.since) >= l.wait() && l.allSilent(now)
	case silence >= l.wait() && t.record.Incarnation == t.incarnation && t.record.Attempt <= t.said.Attempt:
		return true // the term had begun when it was last heard, so it has run during an election too
	}
	return min(l.took.Sub(l.steady), l.took.Sub(t.since)) >= l.wait()
}

// allSilent reports whether nobody is left who could show that the log takes writes.
func (l *Leases) allSilent(now time.Time) bool {
	for _, t := range l.tenants {
		if now.Sub(t.heard) < l.wait() {
			return false
		}
	}
	return true
}

// Over reports whether the lease of an incarnation is known to have ended.
func (l *Leases) Over(k Key, incarnation string) bool {
	t := l.tenants[k]
	return t != nil && t.incarnation == incarnation && t.over
}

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
