package front

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/internal/beat"
	"tidemark/internal/bus"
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

// stuck is why the first message in line was not appended, and since when; zero while nothing is wrong.
type stuck struct {
	why   error
	since time.Time
}

func (s stuck) after(err error) stuck {
	switch {
	case err == nil:
		return stuck{}
	case s.why == nil:
		return stuck{err, time.Now()}
	}
	return stuck{err, s.since}
}

func (s stuck) tooLong() error {
	if s.why == nil || time.Since(s.since) < stuckTime {
		return nil
	}
	return s.why
}

// logged reports whether no message up to a sequence is in line. It is called under the lock.
func (l *Log) logged(sequence uint64) bool { return len(l.line) == 0 || l.line[0].sequence > sequence }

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
		if errors.Is(l.stuck.why, bus.ErrFull) {
			return false, l.stuck.why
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
		before := l.stuck.why
		if l.stuck = l.stuck.after(err); err == nil {
			l.line = slices.Delete(l.line, 0, 1)
		}
		l.announce()
		l.mu.Unlock()
		if err == nil {
			continue
		}
		// One refusal may be that of a message which is there, and could not be looked up.
		if refusalOf(err) != "" && refusalOf(before) != "" || !beat.Sleep(ctx, retryTime) {
			return err
		}
		if errors.Is(err, bus.ErrBound) {
			_ = l.cfg.Journal.Widen(ctx) // the next append tells
		}
	}
}
