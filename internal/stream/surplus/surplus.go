// Package surplus finds the changes that only one of two diverged journals has.
//
// After a forced promotion, gateways send the new primary the writes that it lacks. Those get new positions, so the
// histories differ by entries that both sides have. A write counts as shared only if the other journal has the same
// request of the same client with the same content. Whatever cannot be read counts as lost.
package surplus

import (
	"context"
	"crypto/sha256"
	"errors"

	"tidemark/events"
	"tidemark/internal/stream/bus"
)

const (
	// oursBytesMax bounds the part of our journal that is compared. By default a gateway can replay half as much.
	oursBytesMax = 64 << 20
	// slackBytes is how much more than that part is read of the other journal. Replays come first there.
	slackBytes = 16 << 20
)

// Surplus is what our journal has after the last common position, and the other lacks.
type Surplus struct {
	// Entries counts the changes, and SharedBytes the data of the writes that both sides have.
	Entries, SharedBytes uint64
	// Through is how far the other history must reach to have those writes.
	Through events.Position

	images     map[events.ImageID]uint64 // the writes to each
	operations bool                      // there are changes that may concern any image
	sought     map[write]bool
}

// Concerns reports whether an image may have a change that the other side lacks.
func (s *Surplus) Concerns(image events.ImageID) bool { return s.operations || s.images[image] > 0 }

// write identifies a client's request. Numbers alone would not do: a client that has lost its log starts them again.
type write struct {
	client         events.ClientID
	number         uint64
	image          events.ImageID
	offset, length uint64
	data           [sha256.Size]byte
}

// writeOf returns the identity of an entry that a client can replay, and the size of its data.
func writeOf(e *events.Entry) (w write, bytes uint64, ok bool) {
	if e.Request.Client == 0 || e.Request.Refused {
		return w, 0, false
	}
	w.client = e.Request.Client
	w.number = e.Request.Number
	w.image, w.offset, w.length, _ = events.Range(e.Event)
	switch event := e.Event.(type) {
	case events.Written:
		w.data = sha256.Sum256(event.Data)
		return w, w.length, true
	case events.Zeroed, events.Discarded:
		return w, 0, true
	}
	return w, 0, false
}

func newSurplus() *Surplus {
	return &Surplus{images: map[events.ImageID]uint64{}, sought: map[write]bool{}}
}

// addOurs counts an entry of our journal. Flushes and the comings and goings of clients change nothing.
func (s *Surplus) addOurs(e *events.Entry, _ events.Position) {
	_, marker := e.Event.(events.Flushed)
	configuresClients := e.Notice != nil && e.Notice.What == events.ClientsConfigured
	if marker && !configuresClients {
		return
	}

	s.Entries++
	if image, _, _, writes := events.Range(e.Event); writes {
		s.images[image]++
	} else {
		s.operations = true
	}
	if w, _, ok := writeOf(e); ok {
		s.sought[w] = true
	}
}

// addTheirs stops counting one of our entries if an entry of the other journal repeats it.
func (s *Surplus) addTheirs(e *events.Entry, at events.Position) {
	if w, bytes, ok := writeOf(e); ok && s.sought[w] {
		delete(s.sought, w)
		s.images[w.image]--
		s.Entries--
		s.SharedBytes += bytes
		s.Through = at
	}
}

// Find compares two journals after their last common position. Our journal has the given number of bytes after that
// position, and reaches at least to end. The result is nil if that part is too large or cannot be read whole.
func Find(ctx context.Context, ours, theirs *bus.Log, common, end events.Position, bytes uint64) *Surplus {
	if bytes > oursBytesMax {
		return nil
	}
	s := newSurplus()
	withinBound := func(read uint64) bool { return read < 2*oursBytesMax }
	reached, err := scan(ctx, ours, common, s.addOurs, withinBound)
	if err != nil || reached < end {
		return nil
	}

	if len(s.sought) > 0 { // what is not found, for whatever reason, stays counted
		mayFindMore := func(read uint64) bool { return len(s.sought) > 0 && read < bytes+slackBytes }
		_, _ = scan(ctx, theirs, common, s.addTheirs, mayFindMore)
	}
	return s
}

var errPartial = errors.New("a part of the journal was not read")

// scan passes a journal's entries after a position to take, while more returns true for the bytes read so far. It returns
// the last position that it has read. It fails at a message that does not continue the previous one, or follows a loss.
func scan(
	ctx context.Context, log *bus.Log, after events.Position,
	take func(*events.Entry, events.Position), more func(read uint64) bool,
) (events.Position, error) {
	state, err := log.State(ctx)
	if err != nil {
		return 0, err
	}
	first, err := firstAfter(ctx, log, state, after)
	if err != nil || first > state.Last {
		return after, err
	}
	var read uint64
	err = log.ReadTo(ctx, first, state.Last, func(m bus.Message) error {
		message, err := events.DecodeJournal(m.Data)
		if err != nil {
			return err
		}
		claim, isClaim := message.(*events.TagClaimed)
		followsLoss := isClaim && claim.Reason == events.TagLost
		previous, _ := message.Continues()
		if previous != after || followsLoss || !more(read) {
			return errPartial
		}
		if batch, ok := message.(*events.Batch); ok {
			for i := range batch.Entries {
				take(&batch.Entries[i], batch.Position(i))
			}
		}
		after = message.Ends().Position
		read += uint64(len(m.Data))
		return nil
	})
	return after, err
}

// firstAfter returns the sequence of the first message that ends after a position.
func firstAfter(ctx context.Context, log *bus.Log, state bus.State, position events.Position) (uint64, error) {
	low := max(state.First, 1)
	high := state.Last + 1
	for low < high {
		middle := low + (high-low)/2
		m, err := log.Get(ctx, middle)
		if err != nil {
			return 0, err
		}
		message, err := events.DecodeJournal(m.Data)
		if err != nil {
			return 0, err
		}
		if message.Ends().Position > position {
			high = middle
		} else {
			low = middle + 1
		}
	}
	return low, nil
}
