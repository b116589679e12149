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
	// lineMax is how many answered messages may wait for the journal. Then the writer waits, and entries gather.
	lineMax = 4
	// retryTime is the pause before a journal is asked again that did not take an answered message.
	retryTime = 200 * time.Millisecond
	// stuckTime is how long a sync waits for that: as long as a write does for a full journal.
	stuckTime = 30 * time.Second
)

// message is one of the journal. Its data stay as they are until it is safe.
type message struct {
	subject  string
	data     []byte
	sequence uint64
}

// awaitLogged returns when no message up to a sequence is in line. It does not wait for ever: requests of clients wait
// for this.
func (l *Log) awaitLogged(ctx context.Context, sequence uint64) error {
	ctx, cancel := context.WithTimeout(ctx, stuckTime)
	defer cancel()
	why := bus.ErrUndecided
	err := l.await(ctx, func() (bool, error) {
		why = cmp.Or(l.stuck, why)
		return len(l.line) == 0 || l.line[0].sequence > sequence, l.failure
	})
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("answered writes wait for the journal: %w", why)
	}
	return err
}

// Drain returns when the journal has every message that was answered. Its errors are those of an append that has
// stored nothing.
func (l *Log) Drain(ctx context.Context) error {
	return l.awaitLine(ctx, func() bool { return len(l.line) == 0 })
}

// awaitLine waits for the line to be short enough, but not for a journal that is full: the writer has its own
// patience for that.
func (l *Log) awaitLine(ctx context.Context, short func() bool) error {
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

// carry appends what is in line, until there is nothing. What was answered is not given up for as long as the
// journal might take it: an error says that it never will, or that ctx has ended.
func (l *Log) carry(ctx context.Context) error {
	for {
		l.mu.Lock()
		if len(l.line) == 0 {
			l.mu.Unlock()
			return nil
		}
		m := l.line[0]
		l.mu.Unlock()
		_, err := l.cfg.Journal.Append(ctx, m.subject, m.data, m.sequence-1)
		l.mu.Lock()
		if l.stuck = err; err == nil {
			l.line = slices.Delete(l.line, 0, 1)
		}
		l.announce()
		l.mu.Unlock()
		if err == nil {
			continue
		}
		if refusalOf(err) != "" || !wait.Sleep(ctx, retryTime) {
			return err
		}
		if errors.Is(err, bus.ErrBound) {
			_ = l.cfg.Journal.Widen(ctx) // the next append tells
		}
	}
}
