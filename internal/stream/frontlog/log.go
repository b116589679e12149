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
	waiters []func(error)
	syncing bool
	// queue holds the messages that were answered and are not in the journal, oldest first. stuck is the last error in
	// appending the first of them.
	queue []message
	stuck error
	// failure is why the queued messages will never reach the journal; closeErr is why the ring could not be closed so
	// far.
	failure, closeErr error
	// changed is closed when state or queue change; nil while there is no waiter.
	changed chan struct{}
	wake    chan struct{} // wakes the ring's goroutine
}

// Counts are the statistics of a front log: frames written, those of them answered before the journal had them, and
// flushes that the ring answered.
type Counts struct {
	Frames, Early, Flushes uint64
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
	m := message{subject, data, last + 1}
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
		// The copy in the ring lets a later flush sync only the ring. False says that the journal has the message already.
		l.writeFrame(m, false)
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
	return l.chooseRoute(len(data), entries) == frameFirst && l.frameAndQueue(message{subject, data, last + 1})
}

// frameAndQueue writes a message into the ring and queues it for the journal, and reports whether it did. The message
// will be acknowledged before the journal has it, so the journal must have space for a full queue of such messages.
func (l *Log) frameAndQueue(m message) bool {
	return l.cfg.Journal.CheckSpace(diskspace.Data, queueBytesMax+frameMax) == nil && l.writeFrame(m, true)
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

// writeFrame writes a message into the ring, the front log's local file, and reports whether it succeeded. early means
// that the journal does not have the message yet, so the message is also queued for the append to the journal.
func (l *Log) writeFrame(m message, early bool) bool {
	l.framing.Lock()
	defer l.framing.Unlock()
	l.mu.Lock()
	r := l.ring
	cover := l.cover
	usable := l.state == open && l.stuck == nil // stuck: the append of a queued message to the journal is failing
	l.mu.Unlock()
	if !usable {
		return false
	}

	err := r.Put(ring.Frame{Sequence: m.sequence, Safe: cover.safe, Flushed: cover.durable(), Subject: m.subject, Message: m.data})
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
	if early {
		l.counts.Early++
		l.queue = append(l.queue, m)
		// Wake the goroutine that appends the queue to the journal, unless a flush is about to arrive. That flush wakes it
		// instead, so that the append overlaps the ring's sync. If no flush comes, the journal's next sync wakes it.
		if !l.demand.flushesEach() || len(l.queue) > 1 {
			wait.Wake(l.wake)
		}
	}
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
}

// queueTakes reports whether the queue has room for a message of some bytes. It is called under the lock.
func (l *Log) queueTakes(bytes int) bool {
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

// WhenFlushed serves a client's flush: it calls done once all messages up to a sequence survive power loss. If the
// ring, the front log's local file, holds all those messages that the journal has not synced, it syncs only the ring,
// which is faster. Otherwise it waits for a sync of the journal.
func (l *Log) WhenFlushed(sequence uint64, done func(error)) {
	l.mu.Lock()
	l.demand.countFlush()
	switch {
	case sequence <= l.cover.durable(): // nothing needs a sync
		l.mu.Unlock()
		done(nil)
		// A sync of the ring is enough if the ring has all the messages, and the journal has not refused one for good.
	case sequence <= l.cover.covered && l.state == open && refusalOf(l.stuck) == "":
		l.waiters = append(l.waiters, done)
		if len(l.queue) > 0 {
			wait.Wake(l.wake)
		}
		if !l.syncing {
			l.syncing = true
			l.flushing.Go(l.flush)
		}
		l.mu.Unlock()
	default:
		l.mu.Unlock()
		l.cfg.WhenSafe(done)
	}
}

// ExpectFlush is called after a write is answered. If the client has been flushing after each write, ExpectFlush starts
// to write the ring (the front log's local file) back to disk. The writeback then runs while the client's flush is
// still in transit.
func (l *Log) ExpectFlush() {
	l.mu.Lock()
	r := l.ring
	expected := l.state == open && !l.syncing && l.demand.flushesEach()
	if expected {
		l.flushing.Add(1)
		defer l.flushing.Done()
	}
	l.mu.Unlock()
	if expected {
		r.StartSync()
	}
}

// flush syncs the ring, the front log's local file, and answers the clients' flushes that wait for that, until none is
// left. One sync serves all flushes that arrived before it. After a failed sync it never syncs the ring again, because
// the kernel may have dropped the unwritten pages, and a second sync would report success.
func (l *Log) flush() {
	var err error
	for {
		l.mu.Lock()
		waiters := l.waiters
		r := l.ring
		cover := l.cover
		l.waiters = nil
		l.syncing = len(waiters) > 0
		l.mu.Unlock()
		if len(waiters) == 0 {
			return
		}

		if err == nil && cover.flushed < cover.covered { // a sync would make further messages durable
			if err = r.Sync(); err != nil {
				l.fail(err)
			}
		}
		if err != nil { // the journal's sync answers the flushes instead
			for _, done := range waiters {
				l.cfg.WhenSafe(done)
			}
			continue
		}

		l.mu.Lock()
		l.cover.flushed = cover.covered
		l.counts.Flushes += uint64(len(waiters))
		l.mu.Unlock()
		for _, done := range waiters {
			done(nil)
		}
	}
}
