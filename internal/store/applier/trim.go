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

// trimStepPressed is trimStep while somebody waits for room in the log.
const trimStepPressed = 1 << 20

// trimmer drops the head of the log. The log's own messages are the only index: the
// cut is found by bisection, between the nearest landmarks.
type trimmer struct {
	log   *bus.Log
	below func() events.Position
	keep  func() (from events.Position, room uint64)
	// bytes is the history's byte count at the last cut, or where that would have been if nothing were kept.
	bytes uint64
	// needed is what the clients needed at the last look, and wish what was to be kept.
	needed events.Position
	wish   wish

	landmarks landmarks
}

// moved reports whether the clients need less than at the last look, or history is to be another.
func (t *trimmer) moved() bool {
	return t.below != nil && (t.below() > t.needed || t.wished() != t.wish || t.log.Crowded())
}

// settled reports whether nothing more can go before the next checkpoint: no client has held the last trim back,
// and there is no history, which time and the disk have a say in.
func (t *trimmer) settled(committed events.Mark) bool {
	return t.below == nil || t.needed >= committed.Position && t.wish == wish{} && t.log.Kept() == 0
}

// trim drops what lies below every consumer's commit position, and at least
// [natsd.TrimSlack] behind this replica's own checkpoint, if that is a step at least, and is
// not kept as history.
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
	return t.log.Keep(ctx, 0, 0) // room that it may still have for history
}

// BetweenTrims calls f while the log is not trimmed, with the position behind which the
// log holds everything, and returns its error: a consumer that f makes known at or behind
// that position is heeded by the next trim.
func (t *Applier) BetweenTrims(ctx context.Context, f func(begins events.Position) error) error {
	t.trimming.Lock()
	defer t.trimming.Unlock()
	begins, err := t.begins(ctx)
	if err != nil {
		return err
	}
	return f(begins)
}

// Begins returns the position behind which the log holds everything.
func (t *Applier) Begins(ctx context.Context) (events.Position, error) {
	t.trimming.Lock()
	defer t.trimming.Unlock()
	return t.begins(ctx)
}

// begins is called between trims.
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

// Find returns the sequence of the message that continues a history which ends at mark. A
// sequence one behind the log's end means that the log ends at mark.
//
// [ErrTrimmed]: the log begins later. [ErrDiverged]: it holds another history, or, with
// [ErrAhead], one that may be the same and is shorter.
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

// ErrAhead is returned when a log ends before a mark. Whether that is of the same history,
// only the log that the mark is from can tell.
var ErrAhead = errors.New("the other copy is ahead of the journal")

// ErrFenced is returned where the log does not take the word of who held a directory any
// more: another may hold it now.
var ErrFenced = errors.New("another node may hold the directory")

// ErrTrimmed is returned when a log no longer holds what would continue a history.
var ErrTrimmed = errors.New("the journal was trimmed past that position")
