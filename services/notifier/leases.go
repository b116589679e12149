package notifier

import (
	"context"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/lease"
)

const (
	// overdueTimeout is the time after which two consecutive renewals are missing.
	overdueTimeout = 1250 * time.Millisecond
	// suspectTimeout is when the record of such a lease is first read, which starts the wait for its term. The other holders
	// renew together, and that wait must end just before one of their rounds, or it would last until the next.
	suspectTimeout = 1100 * time.Millisecond
	// outageTimeout is the length of a log outage that no election explains, so that the quorum must have been lost.
	outageTimeout = 6 * time.Second
)

// leaseStatus is this notifier's view of the lease of an incarnation that the log shows as alive. All times are arrival
// times by this notifier's clock.
type leaseStatus struct {
	incarnation string
	taken       uint64
	reported    events.LeaseState // in its latest heartbeat; zero if none has arrived
	lastSeen    time.Time
	renewed     time.Time // when a heartbeat last reported a stored renewal
	// graceStart is the latest time at which a term may have begun without a record in the log.
	graceStart time.Time
	record     lease.Record
	since      time.Time // when record was first read; zero if none was
	ended      bool      // never reset
}

// Leases decides which leases are revoked. It does no I/O, and reads no clock.
type Leases struct {
	// FailureTimeout must be set before the first call.
	FailureTimeout events.FailureTimeout

	silence  time.Duration // the long silence; see the package comment
	statuses map[Key]*leaseStatus
	last     time.Time // time of the last tick
	// Heartbeats show that the log stored renewals without an overdue gap from steadySince to lastStored.
	steadySince, lastStored time.Time
}

// NewLeases returns a Leases that starts observing at now.
func NewLeases(silence time.Duration, now time.Time) *Leases {
	return &Leases{silence: silence, statuses: map[Key]*leaseStatus{}, last: now, steadySince: now, lastStored: now}
}

// expiryTimeout is how long a lease must go without a renewal. It is never shorter than the lease can be valid.
func (l *Leases) expiryTimeout() time.Duration { return l.FailureTimeout.Scale(events.LeaseWait) }

// track returns what this notifier has observed of the lease of the service instance k. If the service was restarted,
// and so has a new incarnation, the observation starts again at now. If the instance is not alive or has no lease,
// track forgets it and returns nil.
func (l *Leases) track(s *State, k Key, now time.Time) *leaseStatus {
	i := s.Instances[k]
	if !i.Alive || i.Lease == 0 {
		delete(l.statuses, k)
		return nil
	}
	if t := l.statuses[k]; t == nil || t.incarnation != i.Incarnation {
		l.statuses[k] = &leaseStatus{incarnation: i.Incarnation, taken: i.Lease, lastSeen: now, renewed: now, graceStart: now}
	}
	return l.statuses[k]
}

// RecordHeartbeat records what a service's heartbeat reports about the renewals of its lease. A newly stored renewal
// also shows that the control streams accept writes.
func (l *Leases) RecordHeartbeat(s *State, h *events.Heartbeat, now time.Time) {
	t := l.track(s, Key{h.Node, h.Service}, now)
	if t == nil || t.incarnation != h.Incarnation || h.Lease == nil {
		return
	}
	if h.Lease.Alone { // no other server runs, so the holder extends its lease without storing renewals
		t.graceStart = now
	}
	// The first report does not count as a new renewal, because there is no earlier report to compare it with.
	renewalStored := t.reported.Stored != 0 && h.Lease.Stored > t.reported.Stored
	if renewalStored {
		t.renewed = now
		l.recordRenewal(now)
	}
	t.lastSeen = now
	t.reported.Stored = max(t.reported.Stored, h.Lease.Stored)
	t.reported.Attempt = max(t.reported.Attempt, h.Lease.Attempt)
}

// recordRenewal notes that some lease's renewal was stored at now, which shows that the control streams accept writes.
// If no renewal was stored for a long time before, the streams had an outage. Every lease then gets a new grace period,
// in which it is not revoked.
func (l *Leases) recordRenewal(now time.Time) {
	if now.Sub(l.lastStored) > l.FailureTimeout.Scale(outageTimeout) {
		l.RestartGrace(now) // after a partition, the nodes do not all reconnect at once
	}
	if now.Sub(l.lastStored) > overdueTimeout {
		l.steadySince = now
	}
	l.lastStored = now
}

// RestartGrace restarts the grace period of all instances, because this process may have missed their heartbeats.
func (l *Leases) RestartGrace(now time.Time) {
	for _, t := range l.statuses {
		t.graceStart = now
	}
}

// Suspects returns the service instances that are overdue with renewing their leases, so that the caller must check
// their stored lease records. The caller calls it many times a second. So a long gap between two calls means that this
// process was paused and may have missed heartbeats. Every lease then gets a new grace period, in which it is not
// revoked.
func (l *Leases) Suspects(s *State, now time.Time) []Key {
	if now.Sub(l.last) > overdueTimeout {
		l.RestartGrace(now)
	}
	l.last = now
	var suspects []Key
	for k := range s.Instances {
		t := l.track(s, k, now)
		if t != nil && !t.ended && now.Sub(t.renewed) > suspectTimeout {
			suspects = append(suspects, k)
		}
	}
	return suspects
}

// ObserveRecord takes note of the stored lease record of the service instance k, which the caller has just read. If the
// lease should be revoked, it returns the revocation, which the caller must store only on condition that the record is
// unchanged. It returns nil if the lease may still be valid, or has ended already.
func (l *Leases) ObserveRecord(k Key, record lease.Record, now time.Time) *events.LeaseEnded {
	t := l.statuses[k]
	if t == nil {
		return nil
	}
	// t.incarnation is the run of the service whose lease is tracked. record is this read, and t.record the previous one.
	// If both name the same other incarnation and the attempt has risen, that incarnation is renewing the lease.
	//
	// Normally the record's sequence shows that a later incarnation has taken the lease. But if the stream POSITIONS was
	// recreated, its sequences start again at one. So such renewals also end the tracked lease, once its holder has been
	// silent for l.silence. That wait rules out stale reads of an earlier incarnation's renewals: no read lags so far.
	renewedByOther := record.Incarnation != t.incarnation && record.Incarnation == t.record.Incarnation && record.Attempt > t.record.Attempt
	if renewedByOther && now.Sub(t.lastSeen) > l.silence {
		t.ended = true
	}
	if t.since.IsZero() || record != t.record {
		t.record = record
		t.since = now
	}
	if record.Supersedes(t.incarnation, t.taken) {
		t.ended = true
	}

	if t.ended || !l.isRevocable(t, now) {
		return nil
	}
	return &events.LeaseEnded{Node: k.Node, Service: k.Service, Incarnation: t.incarnation, At: events.InstantOf(now)}
}

// isRevocable reports whether a lease may be revoked. Its term, the time for which one renewal is valid, must have
// expired. And that must be the fault of the holder, not of the control streams (the log), which store no renewal while
// they have no quorum.
func (l *Leases) isRevocable(t *leaseStatus, now time.Time) bool {
	term := l.expiryTimeout()
	silence := now.Sub(t.lastSeen)
	inGrace := now.Sub(t.graceStart) < term
	renewedRecently := now.Sub(t.renewed) < term
	wasPaused := now.Sub(l.last) > overdueTimeout // this process may have missed heartbeats
	// reportedRecord means that a heartbeat has already reported the attempt that stored the lease's record. So that
	// renewal began before the holder's last heartbeat.
	reportedRecord := t.record.Incarnation == t.incarnation && t.record.Attempt <= t.reported.Attempt
	switch {
	case inGrace || renewedRecently || wasPaused:
		return false
	case t.reported.Stored == 0 && silence < l.silence:
		return false // no heartbeat yet: when a whole site starts, each node should get its directories back
	case now.Sub(l.lastStored) > overdueTimeout:
		// No renewal of any holder was stored lately, so the log may have no quorum. It would then store a revocation just
		// when the live nodes return. So the lease is revoked only after a long silence, and if all holders are silent.
		return silence > l.silence && now.Sub(t.since) >= term && l.allSilent(now)
	case silence >= term && reportedRecord:
		return true // the term began before the last heartbeat, so it has expired even if there was an election
	}
	// The log has steadily stored the renewals of others for a whole term, in which this record has not changed.
	return l.lastStored.Sub(l.steadySince) >= term && l.lastStored.Sub(t.since) >= term
}

// allSilent reports whether no holder of a lease has sent a heartbeat within the time in which a lease expires. Then no
// instance is left whose renewals could show that the control streams accept writes.
func (l *Leases) allSilent(now time.Time) bool {
	for _, t := range l.statuses {
		if now.Sub(t.lastSeen) < l.expiryTimeout() {
			return false
		}
	}
	return true
}

// HasEnded reports whether the lease of an incarnation is known to have ended.
func (l *Leases) HasEnded(k Key, incarnation string) bool {
	t := l.statuses[k]
	return t != nil && t.incarnation == incarnation && t.ended
}

// leaseTick is how often leases are evaluated. Only overdue ones are read from the log.
const leaseTick = 100 * time.Millisecond

// watchLeases revokes expired leases until ctx ends. It starts once some instance has a lease. Lease records are read
// in separate goroutines, because the loop must never wait for a stream: a late tick would be taken to mean that this
// process was paused.
func (s *Service) watchLeases(ctx context.Context, heartbeats *nats.Subscription) {
	if !wait.Receive(ctx, s.leased) {
		return
	}
	var running sync.WaitGroup
	defer running.Wait()
	var examined sync.Map // the Keys whose check is in progress
	for range wait.Every(ctx, leaseTick) {
		s.mu.Lock()
		s.checkReconnects()
		suspects := s.detector.Leases.Suspects(s.state, time.Now())
		s.mu.Unlock()
		for _, k := range suspects {
			if _, busy := examined.LoadOrStore(k, true); !busy {
				running.Go(func() {
					s.checkLease(ctx, k, heartbeats)
					examined.Delete(k)
				})
			}
		}
	}
}

// checkReconnects restarts the grace periods after a reconnect, however brief, because heartbeats may have been lost.
// It runs under the lock.
func (s *Service) checkReconnects() {
	if n := s.bus.Conn().Stats().Reconnects; n != s.reconnects {
		s.reconnects = n
		s.detector.Leases.RestartGrace(time.Now())
	}
}

// checkLease reads a lease's record, and revokes the lease if it has expired. After an error, the next tick retries.
func (s *Service) checkLease(ctx context.Context, k Key, heartbeats *nats.Subscription) {
	record, err := lease.Read(ctx, s.bus, k.Node, k.Service)
	if err != nil {
		return
	}
	now := time.Now()
	if unread, _, _ := heartbeats.Pending(); unread > 0 {
		return // an unread heartbeat may report a renewal
	}
	revocation := s.observeRecord(k, record, now)
	if revocation == nil {
		return
	}
	revocation.RevokedBy = s.node.Name
	if sequence, err := lease.Replace(ctx, s.bus, record.Sequence, revocation); err == nil {
		s.log.Warn("lease revoked", "node", k.Node, "of", k.Service, "incarnation", revocation.Incarnation)
		s.observeRecord(k, lease.Record{Sequence: sequence, Incarnation: revocation.Incarnation, Ended: true}, time.Now())
	}
}

// observeRecord passes the stored lease record of the service instance k to [Leases.ObserveRecord], and returns the
// revocation to store, or nil. If the lease has ended, it wakes watchLiveness, which records the instance as removed.
func (s *Service) observeRecord(k Key, record lease.Record, now time.Time) *events.LeaseEnded {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.checkReconnects()
	revocation := s.detector.Leases.ObserveRecord(k, record, now)
	if s.detector.Leases.HasEnded(k, s.state.Instances[k].Incarnation) {
		wait.Wake(s.livenessChanged)
	}
	return revocation
}
