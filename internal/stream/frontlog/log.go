package frontlog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/frontlog/ring"
)

// Journal is the log that a front log precedes: a [*bus.Log].
type Journal interface {
	Name() string
	Opened() (made time.Time, last uint64)
	CheckSpace(u diskspace.Use, inFlight int) error
	Append(ctx context.Context, subject string, data []byte, last uint64) (uint64, error)
	Widen(ctx context.Context) error
	Sync(ctx context.Context) error
}

// Config holds the dependencies of a front log.
type Config struct {
	Site    *Site
	Journal Journal
	Logger  *slog.Logger
	// RecordRing durably records the number of the ring in use in the store's metadata; zero: none.
	RecordRing func(number uint64) error
	// WhenSafe calls done once the journal is synced past everything that was stored.
	WhenSafe func(done func(error))
}

// Log is the front log of one writer. It starts in the state closed.
type Log struct {
	cfg Config
	// framing is held while a frame is written and queued. It is taken before mu.
	framing sync.Mutex
	// ringSync is held while the ring is synced. It is taken before mu.
	ringSync sync.Mutex
	// flushing counts the goroutines that sync the ring.
	flushing sync.WaitGroup

	mu     sync.Mutex
	state  state
	ring   *ring.Ring // in the state open
	demand demand
	// countingSince is when the current window of demand began, while there is no ring.
	countingSince time.Time
	cover         coverage
	counts        Counts
	// waiters are the flushes that the next sync of the ring answers. syncing is set while a goroutine serves them.
	waiters  []func(error)
	syncing  bool
	syncErr  error         // of the first sync of the ring that has failed
	syncTook time.Duration // by the last one
	// queue holds the messages that were answered and are not in the journal, oldest first. stuck is the last error in
	// appending the first of them.
	queue []message
	stuck error
	// unfinished follows the queue.
	unfinished unfinished
	// failure is why the queued messages will never reach the journal; closeErr is why the ring could not be closed so
	// far.
	failure, closeErr error
	// changed is closed when state or queue change; nil while there is no waiter.
	changed chan struct{}
	wake    chan struct{} // wakes the ring's goroutine
}

// Counts are the statistics of a front log: frames written, those of them answered before the journal had them, flushes
// that the ring answered, and messages that were joined from pieces.
type Counts struct {
	Frames, Early, Flushes, Joined uint64
}

// New returns a closed front log: all messages bypass it until [Log.Begin].
func New(cfg Config) *Log { return &Log{cfg: cfg, state: closed, wake: make(chan struct{}, 1)} }

// Counts returns the statistics, and whether a ring is open.
func (l *Log) Counts() (_ Counts, inUse bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.counts, l.state == open
}

// Append stores a journal message after the sequence last, and returns its sequence. The message holds the given number
// of entries, all of which are changes by clients. Append may return as soon as the message is in the ring, the front
// log's local file, and leave the append to the journal to the background.
//
// Calls must not be concurrent. To keep the order of messages, a caller that appends to the journal directly must call
// [Log.Drain] first.
func (l *Log) Append(ctx context.Context, subject string, data []byte, last uint64, entries int) (uint64, error) {
	m := message{subject: subject, data: data, sequence: last + 1}
	// There are three routes. frameFirst writes to the ring and returns before the journal has the message. journalFirst
	// appends to the journal, and then writes to the ring. bypass uses only the journal. entries serves only this choice:
	// many entries in one message show a deep client queue, which gains nothing from an early return.
	route := l.chooseRoute(len(data), entries)
	if route == frameFirst {
		if err := l.awaitQueue(ctx, func() bool { return l.queueTakes(len(data)) }); err != nil {
			return 0, err
		}
		if l.frameAndQueue(m) {
			return m.sequence, nil
		}
	}

	// The message goes to the journal itself, after all that are queued.
	if err := l.Drain(ctx); err != nil {
		return 0, err
	}
	sequence, err := l.cfg.Journal.Append(ctx, subject, data, last)
	if err == nil && route == journalFirst {
		// The copy in the ring lets a later flush sync only the ring.
		l.writeFrame(m, func() {})
	}
	return sequence, err
}

// ExpectMore is called before a write whose client has already sent another write. The next few messages are then
// answered only once they are in the journal. Meanwhile the client's further writes accumulate and share one message.
func (l *Log) ExpectMore() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.demand.countQueued()
}

// AnswersAtOnce reports whether [Log.Answer] is likely to accept a message of one entry and the given size, so that the
// write can be acknowledged without waiting for the journal. It changes nothing.
func (l *Log) AnswersAtOnce(bytes int) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.state != open || !l.queueTakes(bytes) {
		return false
	}
	demand := l.demand // a copy, because advance counts the message
	return demand.advance(l.cfg.Site.mode, bytes, 1) == frameFirst
}

// Answer writes a message into the ring, the front log's local file, and queues it for the journal, without waiting.
// The message follows the sequence last. If the message cannot take that route now, Answer stores nothing and returns
// false. Callers check [Log.AnswersAtOnce] first.
func (l *Log) Answer(subject string, data []byte, last uint64, entries int) (stored bool) {
	return l.chooseRoute(len(data), entries) == frameFirst && l.frameAndQueue(message{subject: subject, data: data, sequence: last + 1})
}

// frameAndQueue writes a message into the ring and queues it for the journal, and reports whether it did.
func (l *Log) frameAndQueue(m message) bool {
	return l.journalHasRoom() && l.writeFrame(m, func() {
		l.counts.Early++
		l.queue = append(l.queue, m)
		// Wake the goroutine that appends the queue to the journal, unless a flush is about to arrive. That flush wakes it
		// instead, so that the append overlaps the ring's sync. If no flush comes, the journal's next sync wakes it.
		if !l.demand.flushesEach() || len(l.queue) > 1 {
			wait.Wake(l.wake)
		}
	})
}

// journalHasRoom reports whether the journal has space for a full queue of messages that are answered before it has them.
func (l *Log) journalHasRoom() bool {
	return l.cfg.Journal.CheckSpace(diskspace.Data, queueBytesMax+frameMax) == nil
}

// chooseRoute decides whether a message is written to the ring (the front log's local file) before the journal, after
// the journal, or not at all. Without an open ring the result is bypass. The ring is created only on demand:
// chooseRoute counts the messages that would have used a ring, and starts to create one when there are enough within a
// time window.
func (l *Log) chooseRoute(bytes, entries int) route {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.state == idle && time.Since(l.countingSince) > l.demand.window() {
		l.demand.framed = 0
		l.countingSince = time.Now()
	}
	route := l.demand.advance(l.cfg.Site.Mode(), bytes, entries)
	if l.state == idle && l.demand.needsRing() {
		l.demand.framed = 0
		if l.cfg.Site.reserve() {
			l.enter(creating)
			go l.runRing()
		}
	}
	if l.state != open {
		return bypass
	}
	return route
}

// writeFrame writes a message into the ring, the front log's local file, and reports whether it succeeded. If so, it
// has called written under the lock.
func (l *Log) writeFrame(m message, written func()) bool {
	l.framing.Lock()
	defer l.framing.Unlock()
	l.mu.Lock()
	r := l.ring
	cover := l.cover
	piece := uint8(l.unfinished.pieces)
	usable := l.state == open && l.stuck == nil // stuck: the append of a queued message to the journal is failing
	l.mu.Unlock()
	if !usable {
		return false
	}

	err := r.Put(ring.Frame{
		Sequence: m.sequence, Piece: piece, Safe: cover.safe, Flushed: cover.flushedBefore(m.sequence), Subject: m.subject, Message: m.data,
	})
	if err != nil {
		if !errors.Is(err, ring.ErrFull) {
			l.fail(err)
		}
		return false
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.cover.add(m.sequence, cover.safe)
	l.counts.Frames++
	written()
	return true
}

// Sync waits until every message up to a sequence is in the journal, and then syncs the journal. After that, the copies
// of those messages in the ring (the front log's local file) may be overwritten.
func (l *Log) Sync(ctx context.Context, sequence uint64) error {
	if err := l.awaitLogged(ctx, sequence); err != nil {
		return err
	}
	if err := l.cfg.Journal.Sync(ctx); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cover.safe = sequence
	return nil
}

// await waits until done returns true or an error, or until ctx ends. done is called under the lock, again after each
// change of the log's state or queue. Before each wait, await wakes the background goroutine that appends queued
// messages to the journal.
func (l *Log) await(ctx context.Context, done func() (bool, error)) error {
	for {
		l.mu.Lock()
		if ok, err := done(); ok || err != nil {
			l.mu.Unlock()
			return err
		}
		if l.changed == nil {
			l.changed = make(chan struct{})
		}
		changed := l.changed
		wait.Wake(l.wake)
		l.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// broadcast wakes the callers of await. It is called under the lock.
func (l *Log) broadcast() {
	if l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
}

const (
	// queueMax and queueBytesMax bound the answered messages that wait for the journal. Beyond that the writer waits, and
	// entries accumulate. The queue bridges the milliseconds in which the NATS server gets no processor.
	queueMax      = 64
	queueBytesMax = 4 * frameMax
	// retryDelay is the pause after the journal did not accept an answered message.
	retryDelay = 200 * time.Millisecond
	// stuckTimeout is how long a sync waits for such a message: as long as a write waits for a full journal.
	stuckTimeout = 30 * time.Second
)

// message is a journal message. Its data must not change until it is safe.
type message struct {
	subject  string
	data     []byte
	sequence uint64
	// syncFirst makes the append to the journal wait for a sync of the ring; see [Log.Finish].
	syncFirst bool
}

// queueTakes reports whether the queue has room for a message of some bytes. It is called under the lock.
func (l *Log) queueTakes(bytes int) bool {
	bytes += l.unfinished.bytes
	for _, m := range l.queue {
		bytes += len(m.data)
	}
	return len(l.queue) < queueMax && bytes <= queueBytesMax
}

// awaitLogged waits until the journal has every message up to a sequence that was acknowledged from the front log. It
// gives up after stuckTimeout, because clients' requests wait for it.
func (l *Log) awaitLogged(ctx context.Context, sequence uint64) error {
	ctx, cancel := context.WithTimeout(ctx, stuckTimeout)
	defer cancel()
	// If the wait times out, why gives the cause: the last error of an append from the queue, or else ErrUndecided.
	why := bus.ErrUndecided
	err := l.await(ctx, func() (bool, error) {
		why = cmp.Or(l.stuck, why)
		return len(l.queue) == 0 || l.queue[0].sequence > sequence, l.failure
	})
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("answered writes wait for the journal: %w", why)
	}
	return err
}

// Drain waits until the journal has every message that the front log has acknowledged. A caller that was about to
// append can treat an error like that of an append that has stored nothing.
func (l *Log) Drain(ctx context.Context) error {
	return l.awaitQueue(ctx, func() bool { return len(l.queue) == 0 })
}

// awaitQueue waits until short, which is called under the lock, reports that the queue of acknowledged messages on
// their way to the journal is short enough. If the queue is stuck because the journal is full, it returns that error at
// once, because the writer has its own timeout for a full journal.
func (l *Log) awaitQueue(ctx context.Context, short func() bool) error {
	err := l.await(ctx, func() (bool, error) {
		if l.failure != nil || short() {
			return true, l.failure
		}
		if errors.Is(l.stuck, bus.ErrFull) {
			return false, l.stuck
		}
		return false, nil
	})
	if err != nil {
		return fmt.Errorf("earlier writes wait for the journal: %w", err)
	}
	return nil
}

// appendQueued appends to the journal the messages that the front log has already acknowledged, until their queue is
// empty. Such a message must not be dropped, so the append is retried for as long as it might succeed. An error means
// that the journal will never accept the message, or that ctx has ended.
func (l *Log) appendQueued(ctx context.Context) error {
	for {
		l.mu.Lock()
		if len(l.queue) == 0 {
			l.mu.Unlock()
			return nil
		}
		m := l.queue[0]
		l.mu.Unlock()
		if m.syncFirst {
			_ = l.syncRing(m.sequence) // after a failure, the journal is the only safe place for the message
		}
		_, err := l.cfg.Journal.Append(ctx, m.subject, m.data, m.sequence-1)
		l.mu.Lock()
		l.stuck = err
		if err == nil {
			l.queue = slices.Delete(l.queue, 0, 1)
		}
		l.broadcast()
		l.mu.Unlock()
		if err == nil {
			continue
		}

		if refusalOf(err) != "" || !wait.Sleep(ctx, retryDelay) { // a refusal is permanent
			return err
		}
		if errors.Is(err, bus.ErrBound) {
			_ = l.cfg.Journal.Widen(ctx) // raises the journal's size limit; the next append shows whether that worked
		}
	}
}
