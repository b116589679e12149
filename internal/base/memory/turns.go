package memory

import (
	"context"
	"sync/atomic"
	"time"
)

// Turns admits a number of callers at a time, in order of arrival. A turn expires after a timeout: its work goes on, but
// no longer counts, so that work which hangs delays the rest only once. Nil admits all callers.
type Turns struct {
	taken   chan struct{}
	timeout time.Duration
}

// NewTurns returns n turns that each last at most for timeout.
func NewTurns(n int, timeout time.Duration) *Turns {
	return &Turns{taken: make(chan struct{}, n), timeout: timeout}
}

// Turn is one of [Turns]. A nil Turn has ended.
type Turn struct {
	of     *Turns
	expiry *time.Timer
	ended  atomic.Bool
}

// Take waits until fewer callers than the limit have a turn, and returns a new turn. It fails if ctx ends first. The
// caller must end the turn when its work is done. A turn also ends by itself after the timeout, so that work which
// hangs does not block the other callers. A nil t has no limit, and returns a nil turn at once.
func (t *Turns) Take(ctx context.Context) (*Turn, error) {
	if t == nil {
		return nil, nil
	}
	select {
	case t.taken <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	turn := &Turn{of: t}
	turn.expiry = time.AfterFunc(t.timeout, turn.expire)
	return turn, nil
}

// End passes the turn on, unless it has ended or expired.
func (t *Turn) End() {
	if t != nil {
		t.expiry.Stop()
		t.expire()
	}
}

func (t *Turn) expire() {
	if !t.ended.Swap(true) {
		<-t.of.taken
	}
}

func (t *Turn) lasts() bool { return t != nil && !t.ended.Load() }

// renew begins the timeout again.
func (t *Turn) renew() {
	if t.lasts() {
		t.expiry.Reset(t.of.timeout)
	}
}
