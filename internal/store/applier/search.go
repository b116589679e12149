package applier

import (
	"context"
	"errors"
	"fmt"

	"tidemark/events"
	"tidemark/internal/stream/bus"
)

// near selects the end of the log at which a search begins. The server reads a whole block for each probed message, so
// the search avoids the middle of a long history unless the target is there.
type near bool

const (
	nearFirst near = false
	nearEnd   near = true
	// stride is the factor by which the steps from that end grow.
	stride = 16
)

// place is the boundary before the message at a sequence.
type place struct {
	seq uint64
	// previous is the end of the message before it, or zero if that was outside the searched range.
	previous events.Mark
}

// search returns the place just before the first message in the sequences [first, end) for which the predicate before
// is false. If there is no such message, it returns the place at end. The predicate must be true up to some message and
// false from then on. The parameter from selects whether probing starts at the oldest or the newest message, and the
// probes move away from there in growing strides.
func (t *trimmer) search(
	ctx context.Context, first, end uint64, from near, before func(seq uint64, ends events.Mark) bool,
) (place, error) {
	at := place{seq: first}
	for reach := uint64(1); at.seq < end; reach = min(reach*stride, end) {
		half := (end - at.seq) / 2
		distance := min(reach-1, half) // once the strides are long enough, this is a bisection
		seq := at.seq + distance
		if from == nearEnd {
			seq = end - 1 - distance
		}
		mark, _, err := t.probe(ctx, seq)
		if err != nil {
			return place{}, err
		}
		if before(seq, mark) {
			at = place{seq: seq + 1, previous: mark}
		} else {
			end = seq
		}
	}
	return at, nil
}

// lookUp calls find with the log's current range of sequences, and returns its result. If find misses a message because
// the log was trimmed meanwhile, lookUp calls it again with the new range.
func (t *trimmer) lookUp(ctx context.Context, find func(bus.State) (uint64, error)) (uint64, error) {
	for {
		state, err := t.log.State(ctx)
		if err != nil {
			return 0, err
		}
		seq, err := find(state)
		if !errors.Is(err, bus.ErrNotFound) {
			return seq, err
		}
		now, stateErr := t.log.State(ctx)
		if stateErr != nil || now.First == state.First {
			return 0, err
		}
	}
}

// Locate returns the sequence of the message that holds the entry at a position.
//
// It fails with [ErrTrimmed] if the log begins after the position, and with [ErrAhead] if it ends before. It fails with
// [ErrDiverged] if there is no such entry, because its tag ended earlier or was never claimed.
func Locate(ctx context.Context, log *bus.Log, position events.Position) (sequence uint64, err error) {
	t := &trimmer{log: log}
	return t.lookUp(ctx, func(state bus.State) (uint64, error) {
		endsEarlier := func(_ uint64, m events.Mark) bool { return m.Position < position }
		at, err := t.search(ctx, state.First, state.Last+1, nearEnd, endsEarlier)
		if err != nil {
			return 0, err
		}
		if at.seq > state.Last {
			return 0, fmt.Errorf("the log ends before %v: %w", position, ErrAhead)
		}
		message, err := t.messageAt(ctx, at.seq)
		if err != nil {
			return 0, err
		}
		previous, _ := message.Continues()
		switch {
		case position <= previous:
			return 0, fmt.Errorf("the log begins after %v: %w", position, ErrTrimmed)
		case position.Tag() != message.Ends().Position.Tag():
			return 0, fmt.Errorf("there is no entry %v: %w", position, ErrDiverged)
		}
		return at.seq, nil
	})
}

// TimeOf returns when the entry at a position was published. Errors are those of [Locate].
//
// Recent results are cached. A search takes about ten requests, and for each diverged directory both sites ask for the
// same few positions every few seconds.
func TimeOf(ctx context.Context, log *bus.Log, position events.Position) (events.Instant, error) {
	return log.Times.Get(position, func() (events.Instant, error) {
		seq, err := Locate(ctx, log, position)
		if err != nil {
			return 0, err
		}
		t := &trimmer{log: log}
		mark, err := t.markAt(ctx, seq)
		return mark.Time, err
	})
}

// LocateTime returns the sequence of the last message that was published at or before the time when, by its writer's
// clock. It returns [ErrTrimmed] if there is no such message. Only messages that end at a position in [from, to) are
// considered. If the writer's clock was set back within that range, the timestamps may pass the wanted time more than
// once, and the result is any one of those places.
func LocateTime(ctx context.Context, log *bus.Log, from, to events.Position, when events.Instant) (sequence uint64, err error) {
	t := &trimmer{log: log}
	return t.lookUp(ctx, func(state bus.State) (uint64, error) {
		at, err := t.search(ctx, state.First, state.Last+1, nearEnd, func(_ uint64, m events.Mark) bool {
			return m.Position < from || (m.Position < to && m.Time <= when)
		})
		if err != nil {
			return 0, err
		}
		if at.seq == state.First || at.previous.Position < from {
			return 0, fmt.Errorf("the log holds nothing that old: %w", ErrTrimmed)
		}
		return at.seq - 1, nil
	})
}

// Find returns the sequence of the first message that a copy which ends at mark still needs. If the log ends at mark
// too, the result is one past the log's last sequence.
//
// Find fails with [ErrTrimmed] if the log begins after mark, and with [ErrDiverged] if the log holds another history.
// If the log ends before mark, it may still hold the same history, so the error matches both [ErrDiverged] and
// [ErrAhead].
func Find(ctx context.Context, log *bus.Log, mark events.Mark) (uint64, error) {
	t := &trimmer{log: log}
	return t.lookUp(ctx, func(state bus.State) (uint64, error) {
		inHistory := func(_ uint64, m events.Mark) bool { return m.Position <= mark.Position }
		next, err := t.search(ctx, state.First, state.Last+1, nearEnd, inHistory)
		if err != nil {
			return 0, err
		}
		return next.seq, t.checkContinues(ctx, state, next.seq, mark)
	})
}

// FirstAfter returns the message that follows mark in the log. It fails if the log has no such message yet, and
// otherwise as [Find] does.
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

// checkContinues checks that the message at seq, or the next one to be appended, continues mark. Errors are those of
// [Find].
func (t *trimmer) checkContinues(ctx context.Context, state bus.State, seq uint64, mark events.Mark) error {
	if seq > state.First { // the log has the message before it, which must end at mark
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

	// seq is the log's first message.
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
		return fmt.Errorf("the log begins at message %d, after %v: %w", seq, mark.Position, ErrTrimmed)
	}
	return fmt.Errorf("the log begins at message %d with another history than the copy at %v: %w", seq, mark.Position, ErrDiverged)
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

// probe returns the mark at which a message ends, and its size, at the cost and with the limits of [bus.Log.Probe].
func (t *trimmer) probe(ctx context.Context, seq uint64) (_ events.Mark, bytes int, _ error) {
	data, err := t.log.Probe(ctx, seq)
	if err != nil {
		return events.Mark{}, 0, err
	}
	message, err := events.DecodeJournal(data)
	if err != nil {
		return events.Mark{}, 0, fmt.Errorf("message %d: %w", seq, err)
	}
	return message.Ends(), len(data), nil
}

func (t *trimmer) markAt(ctx context.Context, seq uint64) (events.Mark, error) {
	message, err := t.messageAt(ctx, seq)
	if err != nil {
		return events.Mark{}, err
	}
	return message.Ends(), nil
}

// MessageEndingAt returns the message that ends at mark, or nil if the log begins right after it. Errors are those of
// [Find].
func MessageEndingAt(ctx context.Context, log *bus.Log, mark events.Mark) (events.JournalMessage, error) {
	seq, err := Find(ctx, log, mark)
	if err != nil {
		return nil, err
	}
	state, err := log.State(ctx)
	if err != nil || seq <= state.First {
		return nil, err
	}
	m, err := log.Get(ctx, seq-1)
	if err != nil {
		return nil, err
	}
	return events.DecodeJournal(m.Data)
}
