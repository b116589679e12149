package follow

import (
	"context"
	"errors"
	"fmt"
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
	err := c.Applier.AwaitReplayed(ctx)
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
	if err := c.Accept(ctx, oldest, whileFull); err != nil {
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
	if err := c.Dir.Token.Check(ctx); err != nil { // another node may have appended those messages
		return err
	}
	before := c.Applier.Marks().Logged
	err := c.Applier.Salvage(ctx, func(events.Position) error { return nil })
	c.endUnknown = err != nil
	end := c.Applier.Marks().Logged
	if end.Same(before) {
		return err
	}
	if oldest, ok := c.Inbox.Oldest(); ok && oldest.Decoded.Ends().Same(end) {
		c.Inbox.drop() // a promotion stores the rest
	} else {
		c.Inbox.reset(end)
	}
	return errors.Join(err, c.Applier.AwaitReplayed(ctx)) // histories are compared by their applied marks
}

// Consistent reports whether the copy shows a state that the disk once had: its first sync has ended, and messages that
// a crash may have left half applied were applied again.
func (c *Copy) Consistent() bool { return c.Store.Complete() && c.Replayed.Load() }

// received returns the mark that the copy would reach if it were promoted now.
func (c *Copy) received() events.Mark {
	logged, last := c.Applier.Marks().Logged, c.Inbox.Last()
	if last.Position > logged.Position {
		return last
	}
	return logged
}

// Unsynced reports whether the copy is empty or its first sync has not ended.
func (c *Copy) Unsynced() bool { return Unsynced(c.Store) }

// Unsynced reports whether r is empty or its first sync has not ended.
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

// inboxBytesMax limits the bytes that are received and not yet stored. An empty inbox admits a larger message.
const inboxBytesMax = 32 << 20

// Inbox buffers the messages that the source has not reported safe. The source may still lose them in a power failure
// and continue differently, and a copy that had stored them would diverge needlessly. They are stored in this site's
// journal when the source reports them safe, or when the copy is promoted without the source.
type Inbox struct {
	mu         sync.Mutex
	messages   []host.Message
	bytes      int
	end        events.Mark     // of the last message received
	safe       events.Position // at the source
	safeBefore events.Tag      // all messages of earlier tags are safe; zero if unknown
	safeTag    events.Tag      // of the source's last safe position
	// changed is closed when any of the above changes. It is nil while no goroutine waits.
	changed chan struct{}
}

// reset empties the inbox. The next message must continue mark.
func (b *Inbox) reset(mark events.Mark) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.messages, b.bytes, b.end, b.safe, b.safeBefore, b.safeTag = nil, 0, mark, mark.Position, 0, 0
	b.broadcast()
}

// begin sets the source's safe position from before the first message was read. If that is in a later tag, then that
// tag's claim is safe and so is every message before it. Those messages must be released without the claim, because a
// backlog of earlier tags can be larger than the inbox.
func (b *Inbox) begin(p events.Position) {
	b.mu.Lock()
	later := p.Tag() > b.end.Position.Tag()
	if later {
		b.safeBefore, b.safe = p.Tag(), events.At(p.Tag(), 0)-1
		b.broadcast()
	}
	b.mu.Unlock()
	if !later {
		b.markSafe(p)
	}
}

// errClaimBlocked means that the inbox is full of messages that only a later claim, which does not fit, makes safe. The
// next session knows that claim's tag before it reads.
var errClaimBlocked = fmt.Errorf("the inbox has no space for the claim that makes its messages safe: %w", ErrReconnect)

// put adds a message that continues the last one. It waits while the inbox is full.
func (b *Inbox) put(ctx context.Context, r host.Message) error {
	blocked := false
	err := b.wait(ctx, func() bool {
		if b.bytes > 0 && b.bytes+len(r.Data) > inboxBytesMax {
			blocked = b.claimPending(b.safeTag) && b.messages[0].Decoded.Ends().Position > b.safe
			return blocked
		}
		b.messages = append(b.messages, r)
		b.bytes += len(r.Data)
		b.end = r.Decoded.Ends()
		if batch, ok := r.Decoded.(*events.Batch); ok {
			b.safe = max(b.safe, batch.Safe)
		}
		b.broadcast()
		return true
	})
	if blocked {
		return errClaimBlocked
	}
	return err
}

// claimPending reports whether a tag's claim has neither arrived nor was safe before reading began. The caller holds
// mu.
func (b *Inbox) claimPending(tag events.Tag) bool {
	return tag > b.end.Position.Tag() && tag > b.safeBefore
}

// markSafe records that the source has reported everything up to p safe. A position in a later tag means nothing until
// that tag's claim has arrived in the chain, because the source may have lost received messages of the earlier tag. In
// that case it marks nothing, and returns true unless the claim was safe before reading began.
func (b *Inbox) markSafe(p events.Position) (ahead bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.safeTag != p.Tag() {
		b.safeTag = p.Tag()
		b.broadcast()
	}
	if p.Tag() > b.end.Position.Tag() {
		return b.claimPending(p.Tag())
	}
	if p > b.safe {
		b.safe = p
		b.broadcast()
	}
	return false
}

// awaitSafe waits until the oldest message is safe and returns it. The message stays until drop is called.
func (b *Inbox) awaitSafe(ctx context.Context) (r host.Message, err error) {
	err = b.wait(ctx, func() bool {
		if len(b.messages) == 0 || b.messages[0].Decoded.Ends().Position > b.safe {
			return false
		}
		r = b.messages[0]
		return true
	})
	return r, err
}

// drop removes the oldest message, after it was stored.
func (b *Inbox) drop() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.bytes -= len(b.messages[0].Data)
	b.messages[0] = host.Message{}
	b.messages = b.messages[1:]
	b.broadcast()
}

// Oldest returns the oldest message, safe or not.
func (b *Inbox) Oldest() (r host.Message, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.messages) == 0 {
		return host.Message{}, false
	}
	return b.messages[0], true
}

// Last returns the mark of the last message received.
func (b *Inbox) Last() events.Mark {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.end
}

// wait returns when done, which is called under the lock, is true.
func (b *Inbox) wait(ctx context.Context, done func() bool) error {
	for {
		b.mu.Lock()
		if done() {
			b.mu.Unlock()
			return nil
		}
		if b.changed == nil {
			b.changed = make(chan struct{})
		}
		changed := b.changed
		b.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// broadcast wakes all waiting goroutines. The caller holds mu.
func (b *Inbox) broadcast() {
	if b.changed != nil {
		close(b.changed)
		b.changed = nil
	}
}
