package writer

import (
	"context"
	"slices"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/stream/bus"
)

// slowAppendDelay is how long an append may be unanswered before new changes are blocked. A change that is refused
// before it is placed certainly has no effect.
const slowAppendDelay = 500 * time.Millisecond

// errUndecided is the error for a change that is already placed. It keeps its position, because only a reply from the
// log could show that it was not stored.
var errUndecided = fault.New(fault.NoQuorum, "%w; the change may still take effect when it is back", bus.ErrNoQuorum)

// appendContext returns the context for storing a batch. It is not canceled with open, because the batch was accepted.
// A single server gets Timeouts.Append. A replicated log is waited for as long as the directory is open: reads continue
// meanwhile, and a reopening would need the quorum too.
func (w *Writer) appendContext(openCtx context.Context, b *openBatch) (_ context.Context, stored func()) {
	if !w.gate.replicated {
		return context.WithTimeout(context.WithoutCancel(openCtx), w.gate.timeouts.Append)
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(openCtx))
	grace, ended := min(slowAppendDelay, w.gate.timeouts.Election), make(chan struct{})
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

// awaitSlowAppend blocks new changes until the append that was sent at the given time is answered. It returns earlier,
// which aborts the append, if open has ended and the outage has lasted longer than an election.
func (w *Writer) awaitSlowAppend(openCtx context.Context, answered <-chan struct{}, b *openBatch, sent time.Time) {
	g := &w.gate
	g.log.Store(&Outage{bus.ErrNoQuorum, sent})
	defer g.log.Store(nil)
	select {
	case <-answered:
		return
	case <-time.After(time.Until(sent.Add(g.timeouts.Election))):
	}
	g.logger.Error("the journal does not answer; writers wait, and are refused if it lasts", "error", bus.ErrNoQuorum)
	for overdue := time.After(time.Until(sent.Add(g.timeouts.Quorum))); ; {
		select {
		case <-overdue:
			w.failUndecided(b)
		case <-answered:
			g.logger.Info("the journal answers again")
			return
		case <-openCtx.Done():
			g.logger.Warn("closed without a quorum: all that was acknowledged is in the journal, and what was not may be")
			return
		}
	}
}

// failUndecided fails the changes of the batch in flight and of the queued batches, all of which keep their places.
// Entries of operations keep waiting, because their callers' next steps depend on the outcome.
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
		reserved, b.reserved = reserved+b.reserved, 0
	}
	w.changed.Broadcast()
	w.mu.Unlock()
	w.applier.Return(reserved) // changes that wait for this memory can then reach the quorum gate
	for _, c := range waiting {
		c.done(errUndecided)
	}
}
