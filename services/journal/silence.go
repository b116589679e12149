package journal

import (
	"context"
	"slices"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/stream/bus"
)

// silenceTime is how long a message may be unanswered before further changes are kept out of the queue: what has
// no place in the log when it is refused is sure not to take effect.
const silenceTime = 500 * time.Millisecond

// errUndecided answers a change that has its place in the log. It keeps that: to take it back would need an answer.
var errUndecided = fault.New(fault.NoQuorum, "%w; the change may still take effect when it is back", bus.ErrNoQuorum)

// storing returns the context under which a batch is stored, even while the directory closes: it was taken. A
// single server has Timeouts.Append. A replicated log is waited for as long as the life lasts, so that reads go on and
// nothing is opened anew, which could not be done without a quorum either.
func (w *writer) storing(life context.Context, b *openBatch) (_ context.Context, stored func()) {
	if !w.gate.replicated {
		return context.WithTimeout(context.WithoutCancel(life), w.gate.timeouts.Append)
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(life))
	grace, ended := min(silenceTime, w.gate.timeouts.Election), make(chan struct{})
	silent := time.AfterFunc(grace, func() {
		defer close(ended)
		defer cancel()
		w.bearSilence(life, ctx.Done(), b, time.Now().Add(-grace)) // a pause of this process is no silence of the log
	})
	return ctx, func() {
		cancel()
		if !silent.Stop() {
			<-ended // the batch is the caller's again
		}
	}
}

// bearSilence keeps the gate shut until a batch that was sent at a time is answered. It returns earlier if that is
// to be given up: the life has ended, and it was no mere election.
func (w *writer) bearSilence(life context.Context, answered <-chan struct{}, b *openBatch, sent time.Time) {
	g := &w.gate
	g.log.Store(&want{bus.ErrNoQuorum, sent})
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
			w.answerUndecided(b)
		case <-answered:
			g.logger.Info("the journal answers again")
			return
		case <-life.Done():
			g.logger.Warn("closed without a quorum: all that was acknowledged is in the journal, and what was not may be")
			return
		}
	}
}

// answerUndecided answers the changes of the batch that is under way and of those behind it, which stay in the
// queue. Entries of operations are not answered: what follows them depends on their outcome.
func (w *writer) answerUndecided(under *openBatch) {
	var waiting []completion
	promised := 0
	w.mu.Lock()
	for _, b := range append([]*openBatch{under}, w.queue...) {
		b.completions = slices.DeleteFunc(b.completions, func(c completion) bool {
			if c.ofChange {
				waiting = append(waiting, c)
			}
			return c.ofChange
		})
		promised, b.reserved = promised+b.reserved, 0
	}
	w.changed.Broadcast()
	w.mu.Unlock()
	w.tail.Return(promised) // who waits for that memory comes to the gate
	for _, c := range waiting {
		c.done(errUndecided)
	}
}
