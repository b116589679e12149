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

// storeOldest moves oldest, the first message in the inbox of received messages, into this site's journal. whileFull
// decides whether to wait and retry if the journal has no space.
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
		// After these errors, the journal may have the message after all. ErrOvertaken says that another append came
		// first, but that append may be an earlier attempt to store the same message.
		c.endUnknown = errors.Is(err, bus.ErrUndecided) || errors.Is(err, bus.ErrOvertaken)
		return err
	}
	c.Inbox.drop()
	return nil
}

// RecoverEnd finds out where the local journal really ends after an append with an unknown result, as when a lost link
// has interrupted the append. If the journal has stored the message after all, RecoverEnd passes it to the applier.
// Otherwise the next source might send a different message for the same position. RecoverEnd does nothing if the last
// append had a definite result.
func (c *Copy) RecoverEnd(ctx context.Context) error {
	if !c.endUnknown {
		return nil
	}
	// If this node has been fenced, the messages at the journal's end may come from the node that replaced it.
	if err := c.Dir.Token.Check(ctx); err != nil {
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
		// The journal has the oldest message now. The later ones stay in the inbox, because a promotion would store
		// them.
		c.Inbox.drop()
	} else {
		c.Inbox.reset(end)
	}
	return errors.Join(err, c.Applier.AwaitReplayed(ctx)) // histories are compared by their applied marks
}

// Consistent reports whether the copy shows a state that the primary once had: its first sync has ended, and every
// message that a crash may have left partly applied has been reapplied.
func (c *Copy) Consistent() bool { return c.Store.Complete() && c.Replayed.Load() }

// promotable returns the mark that the copy would reach if it were promoted now. Normally that includes the inbox, the
// received messages that are not in the journal yet. But if there is no space to store them (full is set, or the
// journal has refused a message), a promotion would drop them.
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

// begin tells an empty inbox that the source's journal is safe (durable) up to p. The source must have reported p
// before the first message is read. If p is in a later tag than the inbox's end, then that tag's claim is safe, and so
// is every message before the claim. Those messages must be stored without waiting for the claim to arrive, because a
// backlog of earlier tags can be larger than the inbox.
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

// put appends a received message, which must continue the previous one, to the inbox. It waits while the inbox is full.
// A budget other than zero lowers the inbox's capacity in bytes.
//
// Messages leave the inbox only once they are safe (durable at the source). If the oldest message can become safe only
// through a claim that has yet to arrive, a full inbox would never drain, and put returns errClaimBlocked.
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

// claimPending reports whether the inbox must receive the claim of tag before it may treat the earlier messages as safe
// (durable at the source). That is so unless the claim has arrived, or was already safe when reading began. The caller
// holds mu.
func (in *Inbox) claimPending(tag events.Tag) bool {
	return tag > in.end.Position.Tag() && tag > in.safeBefore
}

// markSafe records that the source has reported its journal safe (durable) up to p, so that the inbox's messages up to
// p may be stored. If p is in a later tag than the last received message, nothing is marked yet. The source may have
// lost messages of the earlier tag that are in the inbox, and only the new tag's claim tells.
func (in *Inbox) markSafe(p events.Position) {
	in.mu.Lock()
	defer in.mu.Unlock()
	// safeTag is the tag of the source's latest report, even if nothing is marked below. With it, put detects a full inbox
	// that waits for that tag's claim, and so would never drain.
	if in.safeTag != p.Tag() {
		in.safeTag = p.Tag()
		in.changed.Notify()
	}
	if p.Tag() <= in.end.Position.Tag() && p > in.safe {
		in.safe = p
		in.changed.Notify()
	}
}

// awaitSafe waits until the source has reported the inbox's oldest message safe (durable there), and returns that
// message. The message stays in the inbox until drop is called.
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
