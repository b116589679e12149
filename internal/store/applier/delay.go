package applier

import (
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/stream/bus"
)

// A follower can be configured to apply each message some time after it was written. Messages are logged, synced and
// counted as usual, but those that are not yet due are not kept in memory:
//
//	Logged ──> log ┄┄ due ┄┄> read again ──> queue ──Apply──> …
//
// Messages are durably recorded as due before they are queued ([store.Markers.RecordDue]). So after a crash it is known
// which of them the files may partly contain, and no others are applied early. Without a delay nothing is recorded, and
// messages are queued at once.

const (
	// dueBatchDelay is the longest that a due message waits to be read. All messages that become due meanwhile are read,
	// recorded and queued together.
	heldStep = 100 * time.Millisecond
	// dueBatchBytes is how much is recorded and queued at a time.
	heldBytes = 4 << 20
	// clockCheckInterval is how often the clock is read again, because it may jump.
	heldLook = 10 * time.Second
)

// errNotDue ends the reading of delayed messages.
var errNotDue = errors.New("the rest is not due yet")

// delayState tracks the messages that a delay holds back.
type holding struct {
	on   bool   // logged messages are not queued, but read from the log later
	next uint64 // sequence of the first message that was not queued
	due  uint64 // messages up to this sequence are due regardless of their time
}

// delayLoop holds messages back as long as there is a delay, and queues them when they are due.
func (t *Applier) delayLoop(ctx context.Context) error {
	select {
	case <-t.replayed: // the log was checked to its end, and replayTo is set
	case <-ctx.Done():
		return nil
	}
	for ctx.Err() == nil {
		delay, changed := t.cfg.Delay()
		held := t.held()
		var err error
		switch {
		case !held.on && delay > 0:
			err = t.beginDelay()
		case !held.on:
			await(ctx, nil, changed)
		case held.next > t.LastSequence() && delay == 0:
			err = t.endDelay()
		case held.next > t.LastSequence():
			await(ctx, nil, changed, t.heldMore)
		default:
			err = t.queueDue(ctx, delay, changed)
		}
		if err != nil && ctx.Err() == nil {
			return fmt.Errorf("hold back: %w", err)
		}
	}
	return nil
}

// await blocks until timer, which may be nil, or one of up to two signals fires, or ctx ends.
func await(ctx context.Context, timer <-chan time.Time, signals ...<-chan struct{}) {
	first, second := signals[0], signals[len(signals)-1]
	select {
	case <-timer:
	case <-first:
	case <-second:
	case <-ctx.Done():
	}
}

func (t *Applier) held() holding {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.holding
}

// beginDelay starts holding messages back. Queued messages are still applied, and later ones only after they are
// recorded as due.
func (t *Applier) beginDelay() error {
	t.mu.Lock()
	t.holding = holding{on: true, next: t.lastSeq + 1, due: t.lastSeq}
	noted := t.lastSeq
	t.mu.Unlock()
	return t.cfg.Replica.Notes().NoteDue(noted)
}

// endDelay stops holding messages back, unless some are still waiting in the log.
func (t *Applier) endDelay() error {
	if err := t.cfg.Replica.Notes().ForgetDue(); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.holding.on = t.holding.next <= t.lastSeq
	return nil
}

// releaseAll makes all messages logged so far due, and returns the last sequence.
func (t *Applier) releaseAll() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.holding.due = max(t.holding.due, t.lastSeq)
	signal(t.heldMore)
	return t.lastSeq
}

// finishReplay records that the log was read to its end.
func (t *Applier) noteReplayed() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.replayTo = t.lastSeq
	if t.holding.on {
		t.replayTo = min(t.lastSeq, t.holding.due)
	}
	select {
	case <-t.replayed:
	default:
		close(t.replayed)
	}
}

func (t *Applier) replayedTo() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.replayTo
}

// queueDue waits until the first delayed message is due, and queues it with all due messages after it.
func (t *Applier) queueDue(ctx context.Context, delay time.Duration, changed <-chan struct{}) error {
	h := release{tail: t, delay: delay, reach: t.cfg.Replica.Reach()}
	from := t.held().next
	m, err := t.cfg.Log.Get(ctx, from)
	if err != nil {
		return err
	}
	message, err := events.DecodeJournal(m.Data)
	if err != nil {
		return fmt.Errorf("message %d: %w", from, err)
	}
	if wait := h.wait(message, from); wait > 0 {
		timer := time.NewTimer(min(wait, heldLook) + heldStep)
		defer timer.Stop()
		await(ctx, timer.C, changed, t.heldMore)
		return nil
	}
	err = t.cfg.Log.ReadTo(ctx, from, t.LastSequence(), func(m bus.Message) error { return h.take(ctx, m) })
	if err == nil || errors.Is(err, errNotDue) {
		err = h.queue()
	}
	h.giveBack()
	return err
}

// dueReader is one pass over the due messages in the log.
type release struct {
	tail  *Applier
	delay time.Duration
	// reach is how far a first sync must be replayed before the store is usable. All messages up to there are due.
	reach events.Position
	items []item // read, and not queued yet
	bytes int    // of items; this much is reserved
}

// untilDue returns the time until a message is due. The message's time is from the source's clock.
func (h *release) wait(m events.JournalMessage, seq uint64) time.Duration {
	if seq <= h.tail.held().due || begins(m) <= h.reach {
		return 0
	}
	return m.Ends().Time.Time().Add(h.delay).Sub(h.tail.cfg.Clock())
}

// firstPosition returns the position of a message's first entry.
func begins(m events.JournalMessage) events.Position {
	if b, ok := m.(*events.Batch); ok {
		return b.Position(0)
	}
	return m.Ends().Position
}

// add adds a message to the batch, or returns errNotDue.
func (h *release) take(ctx context.Context, m bus.Message) error {
	message, err := events.DecodeJournal(m.Data)
	if err != nil {
		return fmt.Errorf("message %d: %w", m.Sequence, err)
	}
	if h.wait(message, m.Sequence) > 0 {
		return errNotDue
	}
	if h.bytes >= heldBytes {
		if err := h.queue(); err != nil {
			return err
		}
	}
	if err := h.tail.Room(ctx, len(m.Data)); err != nil {
		return err
	}
	h.items, h.bytes = append(h.items, item{message, m.Sequence, len(m.Data), h.tail.inFiles(message)}), h.bytes+len(m.Data)
	return nil
}

// queue records the batch as due and queues it, so that it may be applied.
func (h *release) queue() error {
	if len(h.items) == 0 {
		return nil
	}
	last := h.items[len(h.items)-1].seq
	if err := h.tail.cfg.Replica.Notes().NoteDue(last); err != nil {
		return err
	}
	t := h.tail
	t.mu.Lock()
	t.enqueue(h.items...)
	t.holding.next = last + 1
	signal(t.applyReady)
	t.announce()
	t.mu.Unlock()
	h.giveBack()
	return nil
}

// release releases the batch's reservation.
func (h *release) giveBack() {
	if h.bytes > 0 {
		h.tail.Return(h.bytes)
	}
	h.items, h.bytes = nil, 0
}
