package gateway

import (
	"context"
	"encoding/json"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/clientproto"
)

// await calls begin under the lock to queue w, and returns w's result. It cancels w when ctx ends.
func (l *link) await(ctx context.Context, w *waiter, h *hold, begin func()) error {
	answered := make(chan error, 1)
	l.start(w, h, func(err error) { answered <- err }, begin)
	return l.wait(ctx, answered, func(other *waiter) bool { return other == w })
}

// wait returns the result from answered. If ctx ends first, it cancels the waiters that match.
func (l *link) wait(ctx context.Context, answered <-chan error, waits func(*waiter) bool) error {
	select {
	case err := <-answered:
		return err
	case <-ctx.Done():
	}
	l.mu.Lock()
	err := ctx.Err()
	if l.outage.why != nil {
		err = fault.New(fault.CodeOf(l.outage.why), "%w: %w", err, l.outage.why)
	}
	l.cancel(err, waits)
	l.unlock()
	return <-answered
}

// start is the asynchronous form of await.
func (l *link) start(w *waiter, h *hold, done func(error), begin func()) {
	w.done, w.since = done, time.Now()
	l.mu.Lock()
	defer l.unlock()
	if err := l.refusal(h, w.since); err != nil {
		if !l.outage.logged && l.outage.outlasts(l.timeout, w.since) {
			l.outage.logged = true
			l.logTimeout()
		}
		l.answer(w, err)
		return
	}
	begin()
}

func (l *link) submit(r *request) func() {
	return func() {
		l.enqueue(r)
		l.pump()
	}
}

func (l *link) dispatch(c *call) {
	l.calls.all = append(l.calls.all, c)
	l.pump()
}

// callJSON makes a call whose request and reply are JSON.
func callJSON[Reply any](ctx context.Context, l *link, c *call, body any) (reply Reply, err error) {
	c.Body = asJSON(body)(nil)
	c.onAnswer = func(a clientproto.Answer) error { return json.Unmarshal(a.Body, &reply) }
	err = l.await(ctx, &c.waiter, c.hold, func() {
		if c.after = l.overlapping(c.hold, c.Offset, c.Length); c.hold == nil && l.cache.pending.count > 0 {
			c.after = l.next - 1
		}
		l.dispatch(c)
	})
	return reply, err
}
