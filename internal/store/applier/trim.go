package applier

import (
	"context"
	"errors"
	"fmt"

	"tidemark/events"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd"
)

// trimStep is how many bytes of entries must have become superfluous before the log is
// trimmed again: a purge unlinks whole blocks, smaller steps free nothing.
const trimStep = 16 << 20

// trimStepUrgent is trimStep while a writer waits for space in the log.
const trimStepPressed = 1 << 20

// trimmer drops the oldest messages of the log. The messages themselves are the only index, so it finds the cut by
// bisection between the nearest landmarks.
type trimmer struct {
	log   *bus.Log
	below func() events.Position
	keep  func() (from events.Position, room uint64)
	// bytes is the history's byte count at the last cut, or where that cut would have been without retained history.
	bytes uint64
	// needed is what the clients needed at the last check, and retention the history that was wanted then.
	needed events.Position
	wish   wish

	landmarks landmarks
}

// moved reports whether, since the last check, the clients need less or the history must change.
func (t *trimmer) moved() bool {
	return t.below != nil && (t.below() > t.needed || t.wished() != t.wish || t.log.Crowded())
}

// settled reports whether nothing more can be trimmed before the next checkpoint: no client limited the last trim, and
// there is no history, which also depends on time and disk space.
func (t *trimmer) settled(committed events.Mark) bool {
	return t.below == nil || t.needed >= committed.Position && t.wish == wish{} && t.log.Kept() == 0
}

// trim drops the messages that are below every consumer's commit position, are at least [natsd.TrimSlack] before this
// store's checkpoint, and are not retained as history. It trims only if that frees at least step bytes.
func (t *trimmer) trim(ctx context.Context, committed events.Mark, step uint64) error {
	if t.below == nil {
		return nil
	}
	before := t.wish
	t.needed, t.wish = t.below(), t.wished()
	keeps := t.wish.from != 0 || t.log.Kept() > 0
	urgent := keeps && (t.wish != before || t.wish.from == 0 || t.log.Crowded() || t.guessed())
	if !urgent && committed.Bytes < t.bytes+natsd.TrimSlack+step {
		return nil
	}
	limit := min(t.needed, committed.Position)
	unneeded := func(_ uint64, m events.Mark) bool {
		return m.Position <= limit && m.Bytes+natsd.TrimSlack <= committed.Bytes
	}
	state, err := t.log.State(ctx)
	if err != nil {
		return err
	}
	first, end := t.landmarks.narrow(state.First, state.Last+1, unneeded)
	if keeps {
		return t.trimHistory(ctx, state, unneeded)
	}
	cut, err := t.search(ctx, first, end, nearEnd, unneeded)
	if err != nil || cut.behind.Bytes < t.bytes+step {
		return err
	}
	if err := t.log.Trim(ctx, cut.seq); err != nil {
		return err
	}
	t.bytes = cut.behind.Bytes
	return t.log.Keep(ctx, 0, 0) // release any space still granted for history
}

// BetweenTrims calls f while no trim runs, with the position after which the log is complete, and returns f's error. If
// f registers a consumer at or after that position, the next trim respects it.
func (t *Applier) BetweenTrims(ctx context.Context, f func(begins events.Position) error) error {
	t.trimming.Lock()
	defer t.trimming.Unlock()
	begins, err := t.begins(ctx)
	if err != nil {
		return err
	}
	return f(begins)
}

// LogStart returns the position after which the log is complete.
func (t *Applier) Begins(ctx context.Context) (events.Position, error) {
	t.trimming.Lock()
	defer t.trimming.Unlock()
	return t.begins(ctx)
}

// logStart is LogStart for a caller that holds trimming.
func (t *Applier) begins(ctx context.Context) (events.Position, error) {
	logged := t.Marks().Logged.Position
	state, err := t.cfg.Log.State(ctx)
	if err != nil || state.Last < state.First {
		return logged, err
	}
	message, err := t.trimmer.messageAt(ctx, state.First)
	if err != nil {
		return 0, err
	}
	begins, _ := message.Continues()
	return begins, nil
}

func (t *trimmer) messageAt(ctx context.Context, seq uint64) (events.JournalMessage, error) {
	m, err := t.log.Get(ctx, seq)
	if err != nil {
		return nil, err
	}
	message, err := events.DecodeJournal(m.Data)
	if err != nil {
		return nil, fmt.Errorf("message %d: %w", seq, err)
	}
	return message, nil
}

func (t *trimmer) markAt(ctx context.Context, seq uint64) (events.Mark, error) {
	message, err := t.messageAt(ctx, seq)
	if err != nil {
		return events.Mark{}, err
	}
	return message.Ends(), nil
}

// Find returns the sequence of the message that continues a history which ends at mark. If the log ends at mark, that
// is one past its last sequence.
//
// It fails with [ErrTrimmed] if the log begins later, and with [ErrDiverged] if it holds another history. The latter
// also matches [ErrAhead] if the log is shorter, and so may hold the same history.
func Find(ctx context.Context, log *bus.Log, mark events.Mark) (uint64, error) {
	t := &trimmer{log: log}
	return t.lookUp(ctx, func(state bus.State) (uint64, error) {
		next, err := t.search(ctx, state.First, state.Last+1, nearEnd, func(_ uint64, m events.Mark) bool { return m.Position <= mark.Position })
		if err != nil {
			return 0, err
		}
		return next.seq, t.connects(ctx, state, next.seq, mark)
	})
}

// FirstAfter returns the message that continues a history which ends at mark: see
// [Find]. It is an error if there is none yet.
func FirstAfter(ctx context.Context, log *bus.Log, mark events.Mark) (events.JournalMessage, error) {
	seq, err := Find(ctx, log, mark)
	if err != nil {
		return nil, err
	}
	m, err := log.Get(ctx, seq)
	if err != nil {
		return nil, err
	}
	return events.DecodeJournal(m.Data)
}

func (t *trimmer) connects(ctx context.Context, state bus.State, seq uint64, mark events.Mark) error {
	if seq > state.First {
		found, err := t.markAt(ctx, seq-1)
		switch {
		case err != nil:
			return err
		case found.Position < mark.Position && seq > state.Last:
			return fmt.Errorf("the log ends at %v, the other copy at %v: %w: %w", found.Position, mark.Position, ErrAhead, ErrDiverged)
		case !found.Same(mark):
			return fmt.Errorf("at %v, where the other copy ends: %w", mark.Position, ErrDiverged)
		}
		return nil
	}
	if seq > state.Last {
		return nil // an empty log: nothing contradicts
	}
	m, err := t.log.Get(ctx, seq)
	if err != nil {
		return err
	}
	message, err := events.DecodeJournal(m.Data)
	if err != nil {
		return err
	}
	if message.Follows(mark) {
		return nil
	}
	if from, _ := message.Continues(); from > mark.Position {
		return fmt.Errorf("the log begins at message %d, behind %v: %w", seq, mark.Position, ErrTrimmed)
	}
	return fmt.Errorf("the log begins at message %d with another history than the copy at %v: %w", seq, mark.Position, ErrDiverged)
}

// ErrAhead is returned when a log ends before a mark. Only the log that the mark comes from can show whether both have
// the same history.
var ErrAhead = errors.New("the other copy is ahead of the journal")

// ErrFenced is returned when the log rejects a node that had the directory open, because another node may have it now.
var ErrFenced = errors.New("another node may hold the directory")

// ErrTrimmed is returned when a log no longer holds what would continue a history.
var ErrTrimmed = errors.New("the journal was trimmed past that position")
