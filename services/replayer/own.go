package replayer

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"tidemark/events"
	"tidemark/internal/host"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
)

// ownCopy is this node's copy while it is open: from its last checkpoint to the end of
// what was received.
type ownCopy struct {
	*host.Copy
	inbox inbox
	// unsure is set while the journal may hold more than the tail knows.
	unsure bool
	// replayed is set when all is applied again that the copy may have applied before a
	// crash, and that its files may hold parts of.
	replayed atomic.Bool
	// filling is set from the opening of a copy that is not complete until its job has ended.
	filling atomic.Bool
	filled  sync.Once // ends that job
}

// replay waits until everything is applied again that may have been applied before the copy
// was opened.
func (o *ownCopy) replay(ctx context.Context) error {
	err := o.Tail.AwaitReplayed(ctx)
	if err == nil {
		o.replayed.Store(true)
	}
	if ctx.Err() != nil {
		return nil //nolint:nilerr // the end of ctx is how it ends
	}
	return err
}

// keep stores the inbox's oldest message in the journal.
func (o *ownCopy) keep(ctx context.Context, oldest host.Message, whileFull host.WhileFull) error {
	if err := o.Take(ctx, oldest, whileFull); err != nil {
		o.unsure = errors.Is(err, bus.ErrUndecided) || errors.Is(err, bus.ErrOvertaken) // perhaps by an earlier try
		return err
	}
	o.inbox.drop()
	return nil
}

// findEnd hands the tail what the journal has stored without an answer, as when a lost link cut an append short.
// The next source may go on with another message, for which the journal has no place then.
func (o *ownCopy) findEnd(ctx context.Context) error {
	if !o.unsure {
		return nil
	}
	if err := o.Dir.Tenure.Check(ctx); err != nil { // what is there may be another node's
		return err
	}
	before := o.Tail.Marks().Logged
	err := o.Tail.Salvage(ctx, func(events.Position) error { return nil })
	o.unsure = err != nil
	end := o.Tail.Marks().Logged
	if end.Same(before) {
		return err
	}
	if oldest, ok := o.inbox.oldest(); ok && oldest.Decoded.Ends().Same(end) {
		o.inbox.drop() // a promotion keeps the rest
	} else {
		o.inbox.reset(end)
	}
	return errors.Join(err, o.Tail.AwaitReplayed(ctx)) // histories are compared by what is applied
}

// complete reports whether the copy is a disk that once was: its first sync has ended,
// and what a crash may have left half-applied beyond the checkpoint was applied again.
func (o *ownCopy) complete() bool { return o.Replica.Complete() && o.replayed.Load() }

// received returns how far this copy would reach if it were promoted now.
func (o *ownCopy) received() events.Mark {
	logged, last := o.Tail.Marks().Logged, o.inbox.last()
	if last.Position > logged.Position {
		return last
	}
	return logged
}

// unsynced reports whether the copy is empty, or its first sync has not ended.
func (o *ownCopy) unsynced() bool { return unsynced(o.Replica) }

func unsynced(r *store.Store) bool { return r.Applied() == (events.Mark{}) || r.Syncing() }

// keepReceived keeps also what the source has not reported safe.
func (o *ownCopy) keepReceived(ctx context.Context, whileFull host.WhileFull) error {
	for {
		r, ok := o.inbox.oldest()
		if !ok {
			return nil
		}
		if err := o.keep(ctx, r, whileFull); err != nil {
			return err
		}
	}
}
