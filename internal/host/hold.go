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

// Hold keeps the journal's entries later than the position after from being trimmed. It replaces any earlier hold with
// the same name.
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

// ReadAfter calls the function each with every message from mark to the journal's present end. applied is the position
// that the journal must at least reach. ReadAfter returns [applier.ErrTrimmed] if the journal ends earlier, and
// [applier.ErrDiverged] if a message does not continue the history. Other errors are those of [applier.Find].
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
		// Only position and chain are compared, because the caller's mark lacks the counts of entries and bytes.
		if !mark.Same(events.Mark{Position: position, Chain: chain}) {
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

// needed returns the position after which features want the journal's entries kept, or [applier.Everything] if no
// feature has such a hold. bytes is the journal's size, and limit is its size limit, or zero if it has none. A hold
// must never make writers wait, so needed ends all holds if the journal has grown too large or the disk is full.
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
