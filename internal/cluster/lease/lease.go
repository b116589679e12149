// Package lease lets an incarnation (one registration of a service; see package agent) determine, without a request,
// that its directories were not given to another.
//
// On a site whose log is replicated, each service that hosts directories has one subject in POSITIONS. Every publish
// there names the message that it follows, so all nodes agree on the order of renewals and revocations. Each stored
// renewal makes the lease good, that is valid, for one term ([events.LeaseTerm]).
//
//	         the subject is vacant,            no renewal for a term
//	         or its renewal has run out       ───────────────────────►
//	waiting ───────────────────────────► good                         lapsed
//	                                       │  ◄───────────────────────   │
//	                                       │      a renewal is stored    │
//	                                       └──────────► ended ◄──────────┘
//	                                    revoked, given back, or its incarnation is gone
//
// Invariants:
//
//   - A term is counted from before its renewal was sent. Other nodes count from when they see that renewal, and for
//     longer ([events.LeaseWait]).
//   - No node replaces a renewal whose term may still last. So a later message that is not the incarnation's own
//     renewal proves that its lease has ended, however stale that read is.
//   - A lease that is good again was never revoked: data read while it had lapsed was not stale.
//   - Without the log a lease is extended only while it is good, and only by the proof that no other server runs.
//
// The notifier's package describes when it revokes a lease; the reasons are in docs/internals/adr/0012-leases.md.
package lease

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

// lapseTimeout is how long Await waits for a lapsed lease: several elections, and less than clients wait for a disk.
const lapseTimeout = 15 * time.Second

// Lease is the lease of one incarnation. Nil stands for a site without leases: it is always good, and never ends.
type Lease struct {
	start   atomic.Pointer[time.Time] // start of the newest term; nil before the first, and after the end
	ended   chan struct{}
	timeout events.FailureTimeout

	mu      sync.Mutex // protects changes of start, and what follows
	over    bool
	changed wait.Signal // fires with each term
}

// New returns a lease that is not good before its first renewal.
func New() *Lease { return &Lease{ended: make(chan struct{})} }

// Good reports whether it is certain that the incarnation's directories were not given to another.
func (l *Lease) Good() bool { return l == nil || l.GoodAt(time.Now()) }

// GoodAt reports whether the lease is valid at a time, that is, whether less than [events.LeaseTerm] has passed since
// its latest renewal was sent. That must hold by both clocks, because the monotonic clock stops while a machine is
// suspended, and the wall clock can be set back.
func (l *Lease) GoodAt(now time.Time) bool {
	start := l.start.Load()
	if start == nil {
		return false
	}
	monotonic := now.Sub(*start)
	wall := now.Round(0).Sub(start.Round(0)) // Round(0) strips the monotonic reading
	return max(monotonic, wall) < events.LeaseTerm
}

// Renewed makes the lease valid for [events.LeaseTerm] from sent, the time at which a successful renewal was sent. It
// does nothing after End, or if a renewal that was sent later has already been counted.
func (l *Lease) Renewed(sent time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if start := l.start.Load(); l.over || (start != nil && sent.Before(*start)) {
		return
	}
	l.start.Store(&sent)
	l.changed.Notify()
}

// Alone extends the lease without a stored renewal. The caller has found each other NATS server down at some time
// between the two given times, so no revocation could be stored. The extension counts from the earlier time. Only a
// lease that is still valid is extended: before they stopped, the other servers may have revoked a lease that had run
// out.
func (l *Lease) Alone(from, to time.Time) {
	if l.GoodAt(to) {
		l.Renewed(from)
	}
}

// End ends the lease permanently.
func (l *Lease) End() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.over {
		l.over = true
		l.start.Store(nil)
		close(l.ended)
	}
}

// Ended returns a channel that End closes; nil for a nil Lease.
func (l *Lease) Ended() <-chan struct{} {
	if l == nil {
		return nil
	}
	return l.ended
}

// Await returns nil as soon as the lease is valid. It returns [fault.Fenced] once the lease has ended for good, and
// [fault.NoQuorum] if the lease has run out and is not renewed within lapseTimeout.
func (l *Lease) Await(ctx context.Context) error {
	if l.Good() {
		return nil
	}
	timeout := time.NewTimer(l.timeout.Scale(lapseTimeout))
	defer timeout.Stop()
	for {
		changed := l.changed.Watch()
		if l.Good() {
			return nil
		}
		select {
		case <-changed:
		case <-l.ended:
			return fault.New(fault.Fenced, "this node owns the directory no more: connect to its owner")
		case <-timeout.C:
			return fault.New(fault.NoQuorum,
				"no quorum: this node does not reach a majority of the site's NATS servers, so another may own the directory by now: read a snapshot, or bring the servers back")
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// RequestTimeout bounds a request to the log about a lease. A request to a dead leader is never answered, and a retry
// is harmless.
const RequestTimeout = 400 * time.Millisecond

// Record is the message that the subject of a lease holds; zero if there is none.
type Record struct {
	Sequence    uint64
	Incarnation string
	Attempt     uint64 // of a renewal
	Ended       bool
}

// Supersedes reports whether the record proves that the lease of an incarnation (one registration of a service) has
// ended. held is the sequence of that incarnation's last known renewal. The proof is a record that ends this
// incarnation's lease, or a later record of any other incarnation.
func (r Record) Supersedes(incarnation string, held uint64) bool {
	if r.Incarnation == incarnation {
		return r.Ended
	}
	return r.Sequence > held
}

// Read returns the latest record of the lease of a node's service: a renewal, or the lease's end. The record is zero if
// there is none. A NATS leader that is cut off from the other servers may return an outdated record.
func Read(ctx context.Context, b *bus.Bus, node, service string) (Record, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*RequestTimeout) // two requests
	defer cancel()
	m, err := b.Last(ctx, events.StreamPositions, events.LeaseSubject(node, service))
	if errors.Is(err, bus.ErrNotFound) {
		return Record{}, nil
	}
	if err != nil {
		return Record{}, err
	}
	fact, _ := events.Unmarshal(m.Data) // an unreadable record must expire like another incarnation's renewal
	switch f := fact.(type) {
	case *events.LeaseRenewed:
		return Record{Sequence: m.Sequence, Incarnation: f.Incarnation, Attempt: f.Attempt}, nil
	case *events.LeaseEnded:
		return Record{Sequence: m.Sequence, Incarnation: f.Incarnation, Ended: true}, nil
	}
	return Record{Sequence: m.Sequence}, nil
}

// Replace stores a fact about a lease on the condition that it follows the record at a sequence.
func Replace(ctx context.Context, b *bus.Bus, sequence uint64, f events.Fact) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, RequestTimeout)
	defer cancel()
	return b.PublishOver(ctx, events.StreamPositions, sequence, f)
}
