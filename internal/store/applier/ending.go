package applier

import (
	"context"

	"tidemark/events"
	"tidemark/internal/stream/bus"
)

// MessageEndingAt returns the message that ends at mark, or nil if the log begins right after it. Errors are those of
// [Find].
func Ending(ctx context.Context, log *bus.Log, mark events.Mark) (events.JournalMessage, error) {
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
