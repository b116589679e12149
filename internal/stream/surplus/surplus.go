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

// writeOf returns the identity of a client's write, zeroing or discard, by which the same request is recognized in
// another journal, and the size of the data that it carries. ok is false for any other entry, and for a request that
// has no client or was refused.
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

// addOurs counts an entry of our journal as a change that the other journal may lack. If a client could have replayed
// the entry there, addOurs remembers it for the search. It skips flushes and notices such as a client's arrival or
// departure, which change nothing, but counts a change to the clients' configuration.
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

// addTheirs examines the entry at a position of the other journal. If the entry is a client's replay of a write that
// our journal has too, that write no longer counts as surplus.
func (s *Surplus) addTheirs(e *events.Entry, at events.Position) {
	if w, bytes, ok := writeOf(e); ok && s.sought[w] {
		delete(s.sought, w)
		s.images[w.image]--
		s.Entries--
		s.SharedBytes += bytes
		s.Through = at
	}
}

// Find returns the changes that our journal has after common, the last position that two diverged journals share, and
// that their journal lacks. A write that a client has replayed into their journal does not count. bytes is the size of
// our journal after common, and end is a position that our journal is known to reach. Find returns nil if that part of
// our journal is too large to compare, or cannot be read completely.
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

// scan calls take with each entry of a journal after the position after, and returns the last position that it has
// read. It stops with errPartial when more, which gets the number of bytes read so far, returns false. It also stops
// with errPartial at a message that does not continue the previous one, and at a claim that says that entries were
// lost.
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
