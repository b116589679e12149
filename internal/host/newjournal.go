package host

import (
	"context"

	"tidemark/events"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
)

// OpenJournal opens the journal of the copy that is hosted under the token. If the copy was rewound or has replaced
// another, it first replaces the journal with an empty one, once. It is safe to repeat after a crash.
func (t *FencingToken) OpenJournal(ctx context.Context, r *store.Store, s events.Stream) (*bus.Log, error) {
	if !r.NewJournal() {
		return t.bus.OpenLog(ctx, s)
	}
	log, err := t.ReplaceJournal(ctx, s)
	if err == nil {
		err = r.JournalReplaced()
	}
	return log, err
}

// ReplaceJournal drops the directory's journal and opens an empty one. If the token is revoked, it drops nothing and
// returns [applier.ErrFenced], because a successor may be writing to the journal.
//
// JetStream has no conditional delete, so the token is checked last. A race remains: a process that is suspended for
// longer than the failure timeout, exactly between that check and its next request, drops its successor's journal.
func (t *FencingToken) ReplaceJournal(ctx context.Context, s events.Stream) (*bus.Log, error) {
	if err := t.bus.RemoveLogWhile(ctx, s.Name, t.Check); err != nil {
		return nil, err
	}
	return t.bus.OpenLog(ctx, s)
}
