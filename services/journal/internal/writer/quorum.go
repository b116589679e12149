package writer

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

// gatePollInterval is how often blocked changes check whether the quorum is back.
const gatePollInterval = 50 * time.Millisecond

// Outage is the loss of a quorum. Since is by this process's clock.
type Outage struct {
	Cause error
	Since time.Time
}

// causeAfter returns the cause if the outage has lasted at least d. It returns nil for a nil outage.
func (o *Outage) causeAfter(d time.Duration) error {
	if o == nil || time.Since(o.Since) < d {
		return nil
	}
	return o.Cause
}

// quorumGate blocks changes while there is no quorum. All changes share one deadline, Timeouts.Quorum after the quorum
// was lost. From then on they fail at once, until the quorum returns.
type quorumGate struct {
	timeouts   Timeouts
	logger     *slog.Logger
	replicated bool // the log needs a quorum
	// masters is the outage of the directory's masters, and log that of the servers that store its log. Nil means none.
	masters, log atomic.Pointer[Outage]
	parked       parkedQueue
}

// Blocked reports whether a new change would wait for a quorum, or fail for lack of one.
func (w *Writer) Blocked() bool { return w.gate.masters.Load() != nil || w.gate.log.Load() != nil }

// LogOutage returns an error while a replicated log leaves an append unanswered, even if only for an election.
func (w *Writer) LogOutage() error { return w.gate.log.Load().causeAfter(0) }

// logRefusal returns an error once the log has been unresponsive for Timeouts.Quorum.
func (g *quorumGate) logRefusal() error { return g.log.Load().causeAfter(g.timeouts.Quorum) }

// QuorumLost returns the outage that the status should show, or nil. An election is only a pause, and does not count.
func (w *Writer) QuorumLost() error {
	g := &w.gate
	return cmp.Or(g.log.Load().causeAfter(g.timeouts.Election), g.masters.Load().causeAfter(0))
}

// UntilLogTimeout returns a context that is canceled, with a [fault.NoQuorum] cause, once a replicated log has been
// unresponsive for Timeouts.Quorum.
func (w *Writer) UntilLogTimeout(ctx context.Context) (_ context.Context, stop func()) {
	if !w.gate.replicated {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		for wait.Sleep(ctx, gatePollInterval) {
			if err := w.gate.logRefusal(); err != nil {
				cancel(fault.New(fault.NoQuorum, "%w; operations in progress resume when the quorum returns", err))
			}
		}
	}()
	return ctx, func() { cancel(nil) }
}

// passQuorumGate waits while the directory's masters or the servers that store its journal lack a quorum. It returns
// nil when a change may proceed, or an error once the outage has lasted Timeouts.Quorum. u is the change's use of disk
// space. On a full disk, a change that frees space need not wait for the masters.
func (w *Writer) passQuorumGate(ctx context.Context, u diskspace.Use) error {
	g := &w.gate
	for w.Blocked() {
		masters := g.masters.Load()
		log := g.log.Load()
		// The copies' disks fill up together. If that has cost the quorum, only changes that free space can restore it.
		if log == nil && u == diskspace.Release {
			shortage := w.log.CheckSpace(diskspace.DataAfterRefusal, 0)
			if diskspace.FullDisk(shortage) != "" {
				return nil
			}
		}
		if err := cmp.Or(w.Err(), log.causeAfter(g.timeouts.Quorum), masters.causeAfter(g.timeouts.Quorum)); err != nil {
			return err
		}
		if !wait.Sleep(ctx, gatePollInterval) {
			return ctx.Err()
		}
	}
	return nil
}

// SetMastersOutage blocks changes because the directory's masters lack a quorum, or unblocks them if outage is nil.
func (w *Writer) SetMastersOutage(outage *Outage) {
	switch previous := w.gate.masters.Swap(outage); {
	case previous == outage:
	case outage == nil:
		w.gate.logger.Info("the masters have a quorum again")
	default:
		w.gate.logger.Error("the masters have no quorum: writes are blocked, and fail after the quorum timeout", "error", outage.Cause)
	}
}

// slowAppendDelay is how long an append may be unanswered before new changes are blocked. A change that is refused
// before it is placed certainly has no effect.
const slowAppendDelay = 500 * time.Millisecond

// errUndecided is the error for a change that is already placed. It keeps its position, because only a reply from the
// log could show that it was not stored.
var errUndecided = fault.New(fault.NoQuorum, "%w; the change may still take effect when it is back", bus.ErrNoQuorum)

// appendContext returns the context for appending the batch b, and a function to call when the append has returned. The
// end of openCtx, the context of the directory's opening, does not cancel the append at once, because the batch was
// already accepted. If a single server stores the journal, the append times out after Timeouts.Append. A replicated
// journal is waited for as long as the directory is open, because reads continue meanwhile, and a reopening would need
// the quorum too. While such an append is slow, new changes are blocked.
func (w *Writer) appendContext(openCtx context.Context, b *openBatch) (_ context.Context, stored func()) {
	if !w.gate.replicated {
		return context.WithTimeout(context.WithoutCancel(openCtx), w.gate.timeouts.Append)
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(openCtx))
	grace := min(slowAppendDelay, w.gate.timeouts.Election)
	ended := make(chan struct{})
	silent := time.AfterFunc(grace, func() {
		defer close(ended)
		defer cancel()
		w.awaitSlowAppend(openCtx, ctx.Done(), b, time.Now().Add(-grace)) // a pause of this process must not count as an outage
	})
	return ctx, func() {
		cancel()
		if !silent.Stop() {
			<-ended // the caller owns the batch again
		}
	}
}

// awaitSlowAppend blocks new changes until the replicated journal has answered the append of b, which was sent at the
// given time. After Timeouts.Quorum, it fails the changes that are waiting, although they may still take effect. If
// openCtx has ended and the outage has lasted longer than an election, it returns without an answer, and the caller
// aborts the append.
func (w *Writer) awaitSlowAppend(openCtx context.Context, answered <-chan struct{}, b *openBatch, sent time.Time) {
	g := &w.gate
	g.log.Store(&Outage{Cause: bus.ErrNoQuorum, Since: sent})
	defer g.log.Store(nil)
	select {
	case <-answered:
		return
	case <-time.After(time.Until(sent.Add(g.timeouts.Election))):
	}
	g.logger.Error("the journal does not answer: writes are blocked, and fail after the quorum timeout", "error", bus.ErrNoQuorum)
	overdue := time.After(time.Until(sent.Add(g.timeouts.Quorum)))
	for {
		select {
		case <-overdue:
			w.failUndecided(b)
		case <-answered:
			g.logger.Info("the journal answers again")
			return
		case <-openCtx.Done():
			g.logger.Warn("closed without a quorum: the journal has all acknowledged changes, and may have others")
			return
		}
	}
}

// failUndecided answers the changes of data in the batch in flight and in the queued batches with an error, because the
// journal has not responded for too long. The changes keep their positions and stay queued, so they may still take
// effect. Entries of operations are not answered, because their callers' next steps depend on the real outcome.
func (w *Writer) failUndecided(inFlight *openBatch) {
	var waiting []completion
	reserved := 0
	w.mu.Lock()
	for _, b := range append([]*openBatch{inFlight}, w.queue...) {
		b.completions = slices.DeleteFunc(b.completions, func(c completion) bool {
			if c.isChange {
				waiting = append(waiting, c)
			}
			return c.isChange
		})
		reserved += b.reserved
		b.reserved = 0
	}
	w.changed.Broadcast()
	w.mu.Unlock()
	w.applier.Release(reserved) // changes that wait for this memory can then reach the quorum gate
	for _, c := range waiting {
		c.done(errUndecided)
	}
}

// parkedQueue contains the changes that wait for a quorum. If they waited in the caller's goroutine, they would block
// the session's reads. All sessions share one queue, in order of arrival, because a client that abandons a session
// resends its changes on another one and continues from there. The NBD server bounds the queue's length.
type parkedQueue struct {
	nonEmpty  atomic.Bool // some changes are not submitted yet, and no later one may overtake them
	undecided undecided

	mu      sync.Mutex
	submits []func()
}

// Park holds back a change while there is no quorum, so that its session can go on serving reads. submit is the
// function that submits the change. Park queues it, and another goroutine calls the queued functions in order. The
// parameter change is the range that will be written. Other sessions' reads of that range wait meanwhile.
func (w *Writer) Park(change Access, submit func()) {
	p := &w.gate.parked
	p.mu.Lock()
	defer p.mu.Unlock()
	p.undecided.add(change)
	p.submits = append(p.submits, submit)
	if !p.nonEmpty.Swap(true) {
		go p.run()
	}
}

// run submits the parked changes in order, until none is left.
func (p *parkedQueue) run() {
	for submit := p.next(); submit != nil; submit = p.next() {
		submit()
		p.undecided.drop(1)
	}
}

// next dequeues the oldest parked function. It returns nil, and marks the queue as empty, if there is none.
func (p *parkedQueue) next() (submit func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.submits) == 0 {
		p.nonEmpty.Store(false)
		return nil
	}
	submit = p.submits[0]
	p.submits[0] = nil
	p.submits = p.submits[1:]
	return submit
}

// MustPark reports whether a new change of an NBD session must be submitted through [Writer.Park].
func (w *Writer) MustPark() bool { return w.gate.parked.nonEmpty.Load() || w.Blocked() }
