package ring

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"tidemark/events"
)

// Refusal is the reason why the frames of a ring are not applied.
type Refusal string

// After Overtaken the journal is intact, and its directory continues. After the others it may lack flushed writes.
const (
	Overtaken Refusal = "the journal holds other messages in the place of its frames"
	Gap       Refusal = "the journal lacks messages that cannot be put back in their place"
	Foreign   Refusal = "the journal that it was written for is not there"
	Damaged   Refusal = "the file is damaged"
)

// Journal is the stream of a ring, with exclusive access.
type Journal interface {
	// State returns the zero state if there is no such stream.
	State(ctx context.Context) (State, error)
	// Message returns nil if there is none at a sequence.
	Message(ctx context.Context, sequence uint64) ([]byte, error)
	// Append stores frames at their own sequences, beyond the stream's limit if need be.
	Append(ctx context.Context, frames []Frame) error
	Sync(ctx context.Context) error
}

// State is when a stream was created, and the sequences that it begins and ends with.
type State struct {
	Created     events.Instant
	First, Last uint64
}

// Recover appends to a stream's journal the messages that only its ring file holds. It then reduces the file to a
// receipt, a closed header that proves the replay. If the ring is damaged or does not match the journal, Recover moves
// it to the folder of refused rings instead, which is not an error. Recover may be repeated after a crash at any point.
func (f *Folder) Recover(ctx context.Context, stream string, j Journal) error {
	h, frames, err := f.Read(stream)
	if errors.Is(err, ErrDamaged) {
		return f.refuse(stream, h, Damaged)
	} else if err != nil {
		return err
	}
	state, err := j.State(ctx)
	if err != nil {
		return err
	}
	if h.Stream != stream || h.Created != state.Created {
		return f.refuse(stream, h, Foreign)
	}

	var end []byte
	if state.Last > 0 {
		if end, err = j.Message(ctx, state.Last); err != nil {
			return err
		}
	}
	held, missing, gap := divide(frames, state.Last, end)
	var why Refusal
	if gap {
		why = Gap
	} else {
		why, err = compare(ctx, j, inDoubt(held, state.First))
	}
	if why == "" && len(missing) > 0 && end != nil && !follows(missing[0].Message, end) {
		why = Overtaken
	}
	if err == nil && why == "" {
		err = j.Append(ctx, missing)
	}
	// Sync even if nothing was appended. After the process was killed, the journal's earlier messages may be unsynced too.
	if err := errors.Join(err, j.Sync(ctx)); err != nil {
		return err
	}

	if why != "" {
		return f.refuse(stream, h, why)
	}
	f.log.Info("a front log was replayed into its journal", "stream", stream, "appended", len(missing))
	return f.leaveReceipt(h)
}

// divide splits a ring's frames, as [Decode] returns them, for a journal that ends with the message end at the sequence last. held
// are the frames up to last, and missing are the frames that continue the journal without a hole. A hole is a message that
// is missing, or the later pieces of one.
//
// Frames after a hole are dropped. Normally that is harmless, because a power cut leaves holes only among messages that
// were never flushed. gap is true if a dropped frame records that the hole had been flushed, so that flushed data is lost.
func divide(frames []Frame, last uint64, end []byte) (held, missing []Frame, gap bool) {
	fromRing := false // end may lack pieces
	for ; len(frames) > 0 && frames[0].Sequence <= last; frames = frames[1:] {
		if f := frames[0]; f.Piece == 0 {
			held = append(held, f)
			fromRing = f.Sequence == last && bytes.Equal(f.Message, end) // an interrupted recovery may have appended it
		}
	}

	hole := last + 1
	for ; len(frames) > 0; frames = frames[1:] {
		f := frames[0]
		isNext := f.Sequence == last+1 && f.Piece == 0
		if f.Sequence == last || (isNext && fromRing && !follows(f.Message, end)) {
			hole = last
			break
		}
		if !isNext {
			break
		}
		missing = append(missing, f)
		last, hole, end, fromRing = f.Sequence, f.Sequence+1, f.Message, true
	}
	return held, missing, slices.ContainsFunc(frames, func(f Frame) bool { return f.Flushed >= hole })
}

// inDoubt selects, from the frames whose sequences the journal has reached, those that must be compared with the
// journal's messages. It leaves out the frames that were already synced in the journal, according to the newest frame.
// It also leaves out the frames before first, the journal's first sequence, because only committed messages are
// trimmed.
func inDoubt(held []Frame, first uint64) []Frame {
	if len(held) == 0 {
		return nil
	}
	safe := held[len(held)-1].Safe
	return slices.DeleteFunc(slices.Clone(held), func(f Frame) bool { return f.Sequence <= safe || f.Sequence < first })
}

// compare returns the reason to refuse a ring, or "" if the journal's messages match the frames in held. A frame may lack the
// last pieces of its message.
func compare(ctx context.Context, j Journal, held []Frame) (Refusal, error) {
	for _, f := range held {
		switch stored, err := j.Message(ctx, f.Sequence); {
		case err != nil:
			return "", err
		case stored == nil:
			return Gap, nil
		case !bytes.Equal(stored, f.Message) && !events.BeginsWith(stored, f.Message):
			return Overtaken, nil
		}
	}
	return "", nil
}

// follows reports whether message continues the chain of the journal message previous.
func follows(message, previous []byte) bool {
	next, err := events.DecodeJournal(message)
	if err != nil {
		return false
	}
	before, err := events.DecodeJournal(previous)
	return err == nil && next.Follows(before.Ends())
}
