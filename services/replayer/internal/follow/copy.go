package follow

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"tidemark/events"
	"tidemark/internal/base/memory"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/history"
	"tidemark/internal/host"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
)

// Copy is this node's copy while it is open: its store, its journal and the received messages that are not stored yet.
type Copy struct {
	*host.Copy
	Inbox   Inbox
	History *history.Manager // nil for a standby and a staging copy
	// endUnknown is set while the journal may have messages that the applier has not seen.
	endUnknown bool
	// refused is set if the journal had no space for the inbox's oldest message. Unlike the wait for space, it outlasts a session.
	refused atomic.Bool
	// Replayed is set once every message that a crash may have left partly applied has been reapplied.
	Replayed atomic.Bool
	// Filling is set from the opening of an incomplete copy until the job of its first sync has ended.
	Filling atomic.Bool
	Filled  wait.Signal // fires when Filling is cleared
	filled  sync.Once   // ends that job only once
}

// AwaitReplay waits until every message that may have been applied before this opening has been reapplied, and then
// sets Replayed. It also returns nil if ctx ends.
func (c *Copy) AwaitReplay(ctx context.Context) error {
	err := c.Applier.AwaitReplayed(ctx)
	if err == nil {
		c.Replayed.Store(true)
	}
	if ctx.Err() != nil {
		return nil //nolint:nilerr // cancellation is a normal shutdown
	}
	return err
}

// storeOldest moves the inbox's oldest message into the journal.
func (c *Copy) storeOldest(ctx context.Context, oldest host.Message, whileFull host.WhileFull) error {
	// recordingRefusals is whileFull, but also records whether the journal had space for the message.
	recordingRefusals := func(ctx context.Context, store func() error) error {
		return whileFull(ctx, func() error {
			err := store()
			if err == nil || errors.Is(err, bus.ErrFull) {
				c.refused.Store(err != nil)
			}
			return err
		})
	}
	if err := c.Accept(ctx, oldest, recordingRefusals); err != nil {
		// The writer that has overtaken this append may be an earlier attempt, stored late.
		c.endUnknown = errors.Is(err, bus.ErrUndecided) || errors.Is(err, bus.ErrOvertaken)
		return err
	}
	c.Inbox.drop()
	return nil
}

// RecoverEnd passes the applier any message that the journal stored without acknowledging it, as when a lost link
// interrupts an append. Otherwise the next source might send a different message for the same position. It does nothing
// if the last append had a definite result.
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

// Consistent reports whether the copy shows a state that the primary once had: its first sync has ended, and every
// message that a crash may have left partly applied has been reapplied.
func (c *Copy) Consistent() bool { return c.Store.Complete() && c.Replayed.Load() }

// promotable returns the mark that the copy would reach if it were promoted now. Without space, it would drop its inbox.
func (c *Copy) promotable(full bool) events.Mark {
	if full || c.refused.Load() {
		return c.Applier.Marks().Safe
	}
	return c.received()
}

// received returns the mark of the newest message in the journal or the inbox.
func (c *Copy) received() events.Mark {
	logged, last := c.Applier.Marks().Logged, c.Inbox.Last()
	if last.Position > logged.Position {
		return last
	}
	return logged
}

// awaitsSource reports whether the copy can apply nothing until more arrives: it has applied all that it has received,
// except perhaps the beginning of a write that takes several messages.
func (c *Copy) awaitsSource() bool {
	p := c.Applier.Progress()
	received := c.received().Position
	return received <= p.Applied || (received <= p.Due && !p.Busy)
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
	// changed fires when any of the above changes.
	changed wait.Signal
}

// reset empties the inbox. The next message must continue mark.
func (in *Inbox) reset(mark events.Mark) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.messages = nil
	in.bytes = 0
	in.end = mark
	in.safe = mark.Position
	in.safeBefore = 0
	in.safeTag = 0
	in.changed.Notify()
}

// begin records p, the source's safe position from before the first message was read. If p is in a later tag than the
// inbox's end, that tag's claim is safe, and so is every message before it. Those messages must be stored without
// waiting for the claim, because a backlog of earlier tags can be larger than the inbox.
func (in *Inbox) begin(p events.Position) {
	in.mu.Lock()
	later := p.Tag() > in.end.Position.Tag()
	if later {
		in.safeBefore = p.Tag()
		in.safe = events.At(p.Tag(), 0) - 1 // the last position before that claim
		in.changed.Notify()
	}
	in.mu.Unlock()
	if !later {
		in.markSafe(p)
	}
}

// errClaimBlocked means that the inbox is full of messages that become safe only with a later claim, which does not
// fit. The next session passes that claim's tag to [Inbox.begin] before it reads.
var errClaimBlocked = fmt.Errorf("the inbox has no space for the claim that makes its messages safe: %w", ErrReconnect)

// put adds a message that continues the last one. It waits while the inbox is full, but returns errClaimBlocked if the
// inbox can never drain. budget lowers inboxBytesMax, unless it is zero.
func (in *Inbox) put(ctx context.Context, r host.Message, budget int) error {
	blocked := false
	err := in.wait(ctx, func() bool {
		full := in.bytes > 0 && in.bytes+len(r.Data) > memory.Cap(inboxBytesMax, budget)
		if full {
			blocked = in.claimPending(in.safeTag) && in.messages[0].Decoded.Ends().Position > in.safe
			return blocked
		}
		in.messages = append(in.messages, r)
		in.bytes += len(r.Data)
		in.end = r.Decoded.Ends()
		if batch, ok := r.Decoded.(*events.Batch); ok {
			in.safe = max(in.safe, batch.Safe)
		}
		in.changed.Notify()
		return true
	})
	if blocked {
		return errClaimBlocked
	}
	return err
}

// claimPending reports whether the claim of tag is still needed: it has not arrived, and was not safe before reading
// began. The caller holds mu.
func (in *Inbox) claimPending(tag events.Tag) bool {
	return tag > in.end.Position.Tag() && tag > in.safeBefore
}

// markSafe records that the source has reported everything up to p safe. A position in a later tag marks nothing until
// that tag's claim has been received, because the source may have lost messages of the earlier tag that are in the
// inbox. The result reports whether p is waiting for such a claim (see claimPending).
func (in *Inbox) markSafe(p events.Position) (awaitsClaim bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.safeTag != p.Tag() {
		in.safeTag = p.Tag()
		in.changed.Notify()
	}
	if p.Tag() > in.end.Position.Tag() {
		return in.claimPending(p.Tag())
	}
	if p > in.safe {
		in.safe = p
		in.changed.Notify()
	}
	return false
}

// awaitSafe waits until the oldest message is safe and returns it. The message stays until drop is called.
func (in *Inbox) awaitSafe(ctx context.Context) (r host.Message, err error) {
	err = in.wait(ctx, func() bool {
		if len(in.messages) == 0 || in.messages[0].Decoded.Ends().Position > in.safe {
			return false
		}
		r = in.messages[0]
		return true
	})
	return r, err
}

// drop removes the oldest message, after it was stored.
func (in *Inbox) drop() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.bytes -= len(in.messages[0].Data)
	in.messages[0] = host.Message{}
	in.messages = in.messages[1:]
	in.changed.Notify()
}

// Oldest returns the oldest message, safe or not. ok is false if the inbox is empty.
func (in *Inbox) Oldest() (r host.Message, ok bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if len(in.messages) == 0 {
		return host.Message{}, false
	}
	return in.messages[0], true
}

// Last returns the mark of the last message received.
func (in *Inbox) Last() events.Mark {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.end
}

// wait calls done under mu, again after each change, until it returns true or ctx ends.
func (in *Inbox) wait(ctx context.Context, done func() bool) error {
	for {
		in.mu.Lock()
		if done() {
			in.mu.Unlock()
			return nil
		}
		changed := in.changed.Watch()
		in.mu.Unlock()
		if err := wait.For(ctx, changed); err != nil {
			return err
		}
	}
}
