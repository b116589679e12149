package frontlog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

const (
	// queueMax is how many answered messages may wait for the journal. Beyond that the writer waits, and entries
	// accumulate.
	queueMax = 4
	// retryDelay is the pause after the journal did not accept an answered message.
	retryDelay = 200 * time.Millisecond
	// stuckTimeout is how long a sync waits for such a message: as long as a write waits for a full journal.
	stuckTimeout = 30 * time.Second
)

// message is a journal message. Its data must not change until it is safe.
type message struct {
	subject  string
	data     []byte
	sequence uint64
}

// awaitLogged returns when no message up to a sequence is queued. It has a timeout, because clients' requests wait for
// it.
func (l *Log) awaitLogged(ctx context.Context, sequence uint64) error {
	ctx, cancel := context.WithTimeout(ctx, stuckTimeout)
	defer cancel()
	why := bus.ErrUndecided
	err := l.await(ctx, func() (bool, error) {
		why = cmp.Or(l.stuck, why)
		return len(l.queue) == 0 || l.queue[0].sequence > sequence, l.failure
	})
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("answered writes wait for the journal: %w", why)
	}
	return err
}

// Drain returns when the journal has every message that was answered. Its errors are those of an append that has
// stored nothing.
func (l *Log) Drain(ctx context.Context) error {
	return l.awaitQueue(ctx, func() bool { return len(l.queue) == 0 })
}

// awaitQueue waits until the queue is short enough. It does not wait for a full journal: the writer has its own timeout
// for that.
func (l *Log) awaitQueue(ctx context.Context, short func() bool) error {
	err := l.await(ctx, func() (bool, error) {
		if l.failure != nil || short() {
			return true, l.failure
		}
		if errors.Is(l.stuck, bus.ErrFull) {
			return false, l.stuck
		}
		return false, nil
	})
	if err != nil {
		return fmt.Errorf("earlier writes wait for the journal: %w", err)
	}
	return nil
}

// appendQueued appends the queued messages to the journal until the queue is empty. It retries for as long as the
// journal might accept a message: an error means that it never will, or that ctx has ended.
func (l *Log) appendQueued(ctx context.Context) error {
	for {
		l.mu.Lock()
		if len(l.queue) == 0 {
			l.mu.Unlock()
			return nil
		}
		m := l.queue[0]
		l.mu.Unlock()
		_, err := l.cfg.Journal.Append(ctx, m.subject, m.data, m.sequence-1)
		l.mu.Lock()
		if l.stuck = err; err == nil {
			l.queue = slices.Delete(l.queue, 0, 1)
		}
		l.broadcast()
		l.mu.Unlock()
		if err == nil {
			continue
		}
		if refusalOf(err) != "" || !wait.Sleep(ctx, retryDelay) {
			return err
		}
		if errors.Is(err, bus.ErrBound) {
			_ = l.cfg.Journal.Widen(ctx) // the next append shows whether it helped
		}
	}
}
