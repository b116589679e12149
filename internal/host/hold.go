package host

import (
	"context"
	"sync"

	"tidemark/events"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// A journal is held only while it has less than holdBytesMax, and less than one part in holdShare of its limit.
const (
	holdBytesMax = 256 << 20
	holdShare    = 4
)

// JournalHolds delay the trimming of a journal for features that would like to read it again, but can do without. They
// end long before a writer would wait.
type JournalHolds struct {
	journal *bus.Log

	mu    sync.Mutex
	after map[string]events.Position
}

// Hold keeps the entries after a position, in place of what was held under that name.
func (h *JournalHolds) Hold(name string, after events.Position) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.after == nil {
		h.after = map[string]events.Position{}
	}
	h.after[name] = after
}

// Release ends a hold.
func (h *JournalHolds) Release(name string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.after, name)
}

// ReadAfter calls each with the messages from a mark to the journal's present end, which must not be before the
// position applied. Errors are those of [applier.Find].
func (h *JournalHolds) ReadAfter(ctx context.Context, mark events.Mark, applied events.Position,
	each func(events.JournalMessage) error,
) error {
	first, err := applier.Find(ctx, h.journal, mark)
	if err != nil {
		return err
	}
	state, err := h.journal.State(ctx)
	if err != nil {
		return err
	}
	err = h.journal.ReadTo(ctx, first, state.Last, func(stored bus.Message) error {
		m, err := events.DecodeJournal(stored.Data)
		if err != nil {
			return err
		}
		position, chain := m.Continues()
		if !mark.Same(events.Mark{Position: position, Chain: chain}) { // the caller's mark has no counts
			return applier.ErrDiverged
		}
		mark = m.Ends()
		return each(m)
	})
	if err == nil && mark.Position < applied { // the journal was emptied, or its state was stale
		err = applier.ErrTrimmed
	}
	return err
}

// needed returns the position after which the holds keep a journal. bytes and limit are the journal's size and its limit,
// or zero for none. If the journal has grown too large or the disk is full, needed ends all holds.
func (h *JournalHolds) needed(bytes, limit uint64, diskIsFull func() bool) events.Position {
	h.mu.Lock()
	defer h.mu.Unlock()
	bytesMax := uint64(holdBytesMax)
	if share := limit / holdShare; share > 0 {
		bytesMax = min(share, bytesMax)
	}
	if len(h.after) > 0 && (bytes >= bytesMax || diskIsFull()) {
		clear(h.after)
	}
	needed := applier.Everything
	for _, after := range h.after {
		needed = min(needed, after)
	}
	return needed
}
