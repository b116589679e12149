package follow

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

// Copy is this node's copy while it is open: its store, its journal and the received messages that are not stored yet.
type Copy struct {
	*host.Copy
	Inbox Inbox
	// endUnknown is set while the journal may have messages that the applier has not seen.
	endUnknown bool
	// Replayed is set once all messages are applied again that the files may contain in part after a crash.
	Replayed atomic.Bool
	// Filling is set from the opening of an incomplete copy until its job has ended.
	Filling atomic.Bool
	filled  sync.Once // ends that job
}

// AwaitReplay waits until all messages are applied again that may have been applied before the copy was opened.
func (c *Copy) AwaitReplay(ctx context.Context) error {
	err := c.Tail.AwaitReplayed(ctx)
	if err == nil {
		c.Replayed.Store(true)
	}
	if ctx.Err() != nil {
		return nil //nolint:nilerr // the end of ctx is how it ends
	}
	return err
}

// storeOldest moves the inbox's oldest message into the journal.
func (c *Copy) storeOldest(ctx context.Context, oldest host.Message, whileFull host.WhileFull) error {
	if err := c.Take(ctx, oldest, whileFull); err != nil {
		c.endUnknown = errors.Is(err, bus.ErrUndecided) || errors.Is(err, bus.ErrOvertaken) // perhaps overtaken by an earlier attempt
		return err
	}
	c.Inbox.drop()
	return nil
}

// RecoverEnd passes the applier any message that the journal stored without acknowledging it, as when a lost link
// interrupts an append. Otherwise the next source might send a different message for a place that is taken. It does
// nothing if the last append had a definite result.
func (c *Copy) RecoverEnd(ctx context.Context) error {
	if !c.endUnknown {
		return nil
	}
	if err := c.Dir.Tenure.Check(ctx); err != nil { // another node may have appended those messages
		return err
	}
	before := c.Tail.Marks().Logged
	err := c.Tail.Salvage(ctx, func(events.Position) error { return nil })
	c.endUnknown = err != nil
	end := c.Tail.Marks().Logged
	if end.Same(before) {
		return err
	}
	if oldest, ok := c.Inbox.Oldest(); ok && oldest.Decoded.Ends().Same(end) {
		c.Inbox.drop() // a promotion stores the rest
	} else {
		c.Inbox.reset(end)
	}
	return errors.Join(err, c.Tail.AwaitReplayed(ctx)) // histories are compared by their applied marks
}

// Consistent reports whether the copy shows a state that the disk once had: its first sync has ended, and messages that
// a crash may have left half applied were applied again.
func (c *Copy) Consistent() bool { return c.Replica.Complete() && c.Replayed.Load() }

// received returns the mark that the copy would reach if it were promoted now.
func (c *Copy) received() events.Mark {
	logged, last := c.Tail.Marks().Logged, c.Inbox.Last()
	if last.Position > logged.Position {
		return last
	}
	return logged
}

// Unsynced reports whether the copy is empty or its first sync has not ended.
func (c *Copy) Unsynced() bool { return Unsynced(c.Replica) }

func Unsynced(r *store.Store) bool { return r.Applied() == (events.Mark{}) || r.Syncing() }

// StoreInbox stores all received messages in the journal, including those that the source has not reported safe.
func (c *Copy) StoreInbox(ctx context.Context, whileFull host.WhileFull) error {
	for {
		r, ok := c.Inbox.Oldest()
		if !ok {
			return nil
		}
		if err := c.storeOldest(ctx, r, whileFull); err != nil {
			return err
		}
	}
}
