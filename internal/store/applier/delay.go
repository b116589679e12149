package applier

import (
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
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
	dueBatchDelay = 100 * time.Millisecond
	// dueBatchBytes is how much is recorded and queued at a time.
	dueBatchBytes = 4 << 20
	// clockCheckInterval is how often the clock is read again, because it may jump.
	clockCheckInterval = 10 * time.Second
)

// errNotDue ends the reading of delayed messages.
var errNotDue = errors.New("the rest is not due yet")

// delayState tracks the messages that a delay holds back.
type delayState struct {
	on   bool   // logged messages are not queued, but read from the log later
	next uint64 // sequence of the first message that was not queued
	due  uint64 // messages up to this sequence are due regardless of their time
	// The log had the messages up to the sequence seen at the time seenAt. See [Applier.boundWait].
	seen   uint64
	seenAt time.Time
	dueTo  events.Position // see [Applier.MakeDue]
}

// delayLoop implements a follower's configured delay until ctx ends. While the delay is positive, new messages stay
// only in the log, and the loop queues each of them to be applied when it is due. When the delay is zero again and no
// message is held back, new messages are queued directly.
func (a *Applier) delayLoop(ctx context.Context) error {
	select {
	case <-a.replayed: // the log was checked to its end, and replayTo is set
	case <-ctx.Done():
		return nil
	}
	for ctx.Err() == nil {
		delay, changed := a.cfg.Delay()
		state := a.currentDelay()
		var err error
		switch {
		case !state.on && delay > 0:
			err = a.beginDelay()
		case !state.on:
			await(ctx, nil, changed)
		case state.next > a.LastSequence() && delay == 0:
			err = a.endDelay()
		case state.next > a.LastSequence():
			await(ctx, nil, changed, a.moreDelayed)
		default:
			err = a.queueDue(ctx, delay, changed)
		}
		if err != nil && ctx.Err() == nil {
			return fmt.Errorf("hold back: %w", err)
		}
	}
	return nil
}

// await blocks until timer, which may be nil, or one of up to two signals fires, or ctx ends.
func await(ctx context.Context, timer <-chan time.Time, signals ...<-chan struct{}) {
	first := signals[0]
	second := signals[len(signals)-1]
	select {
	case <-timer:
	case <-first:
	case <-second:
	case <-ctx.Done():
	}
}

func (a *Applier) currentDelay() delayState {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.delayed
}

// beginDelay starts holding newly logged messages back for the configured delay. The messages that are queued already
// are still applied. Each later message is applied only after the store has durably recorded it as due, so that after a
// crash it is known which messages the files may partly contain.
func (a *Applier) beginDelay() error {
	a.mu.Lock()
	a.delayed = delayState{on: true, next: a.lastSeq + 1, due: a.lastSeq, dueTo: a.delayed.dueTo}
	due := a.lastSeq
	a.mu.Unlock()
	return a.cfg.Store.Markers().RecordDue(due)
}

// endDelay stops holding messages back, unless some are still waiting in the log.
func (a *Applier) endDelay() error {
	if err := a.cfg.Store.Markers().ClearDue(); err != nil {
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.delayed.on = a.delayed.next <= a.lastSeq
	return nil
}

// MakeDue exempts the messages up to a position from any delay, even if they are not logged yet.
func (a *Applier) MakeDue(position events.Position) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.delayed.dueTo = max(a.delayed.dueTo, position)
	wait.Wake(a.moreDelayed)
}

// makeAllDue makes all messages logged so far due, and returns the last sequence.
func (a *Applier) makeAllDue() uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.delayed.due = max(a.delayed.due, a.lastSeq)
	wait.Wake(a.moreDelayed)
	return a.lastSeq
}

// finishReplay notes that the log has been read after the store was opened, and sets replayTo: the last sequence that
// may have been applied before this opening. A store that was not closed at a checkpoint is recovering until it has
// applied that much again.
//
// whole is false if the log was not read to its end, or has lost messages. The store's files may then hold writes that
// the replay does not repeat. So reaching replayTo ends the recovery only after a call in which whole was true.
func (a *Applier) finishReplay(whole bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.replayTo = a.lastSeq
	if a.delayed.on {
		a.replayTo = min(a.lastSeq, a.delayed.due)
	}
	a.recovers = (whole || a.recovers) && a.cfg.Store.Recovering()
	a.checkRecovered()
	if !wait.Fired(a.replayed) {
		close(a.replayed)
	}
}

func (a *Applier) replayedTo() uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.replayTo
}

// queueDue reads from the log the held-back messages whose delay has passed, and queues them to be applied. If the
// oldest held-back message is not due yet, queueDue queues nothing. It then sleeps until the message may be due, or
// until changed signals another delay, and the caller calls it again.
func (a *Applier) queueDue(ctx context.Context, delay time.Duration, changed <-chan struct{}) error {
	d := dueReader{applier: a, delay: delay, reach: a.cfg.Store.Reach()}
	from := a.currentDelay().next
	m, err := a.cfg.Log.Get(ctx, from)
	if err != nil {
		return err
	}
	message, err := events.DecodeJournal(m.Data)
	if err != nil {
		return fmt.Errorf("message %d: %w", from, err)
	}
	if left := a.boundWait(from, d.untilDue(message, from), delay); left > 0 {
		timer := time.NewTimer(min(left, clockCheckInterval) + dueBatchDelay)
		defer timer.Stop()
		await(ctx, timer.C, changed, a.moreDelayed)
		return nil
	}

	err = a.cfg.Log.ReadTo(ctx, from, a.LastSequence(), func(m bus.Message) error { return d.add(ctx, m) })
	if err == nil || errors.Is(err, errNotDue) {
		err = d.queue()
	}
	d.release()
	return err
}

// boundWait returns how long to wait before the delayed message at the sequence seq is applied. Normally it returns the
// parameter left, which is the wait that follows from the message's timestamp and the configured delay.
//
// If that wait exceeds the delay, the timestamp lies in the future. A writer's clock that was a year ahead would then
// stop the copy for a year. So boundWait notes the local time. That message, and all messages logged by then, are due
// at the latest one delay after the noted time.
func (a *Applier) boundWait(seq uint64, left, delay time.Duration) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	d := &a.delayed
	if d.seen < seq { // no local time has been noted for this message
		if left <= delay {
			return left
		}
		d.seen = a.lastSeq
		d.seenAt = time.Now()
	}
	rest := delay - time.Since(d.seenAt)
	if rest <= 0 {
		d.due = max(d.due, d.seen)
	}
	return min(left, rest)
}

// dueReader is one pass over the due messages in the log.
type dueReader struct {
	applier *Applier
	delay   time.Duration
	// reach is how far a first sync must be replayed before the store is usable. All messages up to there are due.
	reach events.Position
	items []item // read, and not queued yet
	bytes int    // of items; this much is reserved
}

// untilDue returns the time until the delayed message m, at the sequence seq, may be applied. A result of zero or less
// means now. The delay counts from the message's timestamp, which is from the source's clock.
func (d *dueReader) untilDue(m events.JournalMessage, seq uint64) time.Duration {
	state := d.applier.currentDelay()
	// A message is exempt from the delay if it was made due explicitly, or is needed to complete a first sync (reach).
	if seq <= state.due || firstPosition(m) <= max(d.reach, state.dueTo) {
		return 0
	}
	dueAt := m.Ends().Time.Time().Add(d.delay)
	return dueAt.Sub(d.applier.cfg.Clock())
}

// firstPosition returns the position of a message's first entry.
func firstPosition(m events.JournalMessage) events.Position {
	if b, ok := m.(*events.Batch); ok {
		return b.Position(0)
	}
	return m.Ends().Position
}

// add reserves memory for a delayed message, and adds the message to the batch that the reader collects. If that batch
// is full, add first queues it to be applied. It returns errNotDue if the message's delay has not passed yet.
func (d *dueReader) add(ctx context.Context, m bus.Message) error {
	message, err := events.DecodeJournal(m.Data)
	if err != nil {
		return fmt.Errorf("message %d: %w", m.Sequence, err)
	}
	if d.untilDue(message, m.Sequence) > 0 {
		return errNotDue
	}
	if d.bytes >= dueBatchBytes {
		if err := d.queue(); err != nil {
			return err
		}
	}
	if err := d.applier.Reserve(ctx, len(m.Data)); err != nil {
		return err
	}
	files := d.applier.fileOverhead(message)
	d.items = append(d.items, item{message: message, seq: m.Sequence, bytes: len(m.Data), files: files})
	d.bytes += len(m.Data)
	return nil
}

// queue hands the delayed messages that the reader has collected to the apply loop. First it durably records that they
// are due, so that after a crash it is known which messages the store's files may partly contain.
func (d *dueReader) queue() error {
	if len(d.items) == 0 {
		return nil
	}
	last := d.items[len(d.items)-1].seq
	if err := d.applier.cfg.Store.Markers().RecordDue(last); err != nil {
		return err
	}
	a := d.applier
	a.mu.Lock()
	a.enqueue(d.items...)
	a.delayed.next = last + 1
	a.checkRecovered()
	wait.Wake(a.applyReady)
	a.broadcast()
	a.mu.Unlock()
	d.release()
	return nil
}

// release releases the batch's reservation.
func (d *dueReader) release() {
	if d.bytes > 0 {
		d.applier.Release(d.bytes)
	}
	d.items = nil
	d.bytes = 0
}
