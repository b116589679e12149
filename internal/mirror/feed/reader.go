package feed

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/memory"
	"tidemark/internal/stream/bus"
)

const (
	// readersMax bounds the journals that one sender reads at a time, and readBytes the read-ahead of each. Together they
	// bound the memory.
	readersMax = 64
	readBytes  = 2 << 20
	// readIdleTimeout is how long a reader waits for more, which arrives sooner through it than through a new reader.
	// While other readers wait for a slot, it waits only readBusyTimeout, and passes on at most readQuantum bytes.
	readIdleTimeout = 1500 * time.Millisecond
	readBusyTimeout = 20 * time.Millisecond
	readQuantum     = 1 << 20
	// readYieldInterval is how often an idle reader checks whether another has begun to wait for its slot.
	readYieldInterval = 100 * time.Millisecond
	// While all slots are taken, a feed that lacks at most fetchMessages fetches them one by one, until it meets one of more
	// than fetchBytes. At most fetchersMax feeds do so at a time.
	fetchMessages, fetchBytes, fetchersMax = 16, 64 << 10, 16
)

// readers limits the journal readers of one sender.
type readers struct {
	slots   chan struct{}
	waiting *atomic.Int32
	// fetchers has the slots of [feed.fetch]. It is nil under a memory limit, which allows for no further reads.
	fetchers chan struct{}
	// pieces passes the readers' messages to the sender one by one, the longest-waiting reader first.
	pieces chan piece
}

func newReaders(budget int) readers {
	r := readers{slots: make(chan struct{}, memory.Cap(readersMax, budget)), waiting: new(atomic.Int32), pieces: make(chan piece)}
	if budget == 0 {
		r.fetchers = make(chan struct{}, fetchersMax)
	}
	return r
}

// piece is the unsent rest of a message.
type piece struct {
	feed    *feed
	message bus.Message
	offset  int
}

// errYield ends a reader without ending its feed.
var errYield = errors.New("read enough for now")

// withSlot calls read once a slot is free.
func (r readers) withSlot(ctx context.Context, read func() error) error {
	r.waiting.Add(1)
	select {
	case r.slots <- struct{}{}:
		r.waiting.Add(-1)
		defer func() { <-r.slots }()
		return read()
	case <-ctx.Done():
		r.waiting.Add(-1)
		return ctx.Err()
	}
}

// idleTimer ends a reader that gets no message.
type idleTimer struct {
	*time.Timer
	waiting *atomic.Int32
	checks  atomic.Int64 // how many more times the timer may fire before it ends the reader
}

// newIdleTimer returns a timer that allows readIdleTimeout for the first message, even if others wait. It exists: a
// reader that gave up on a busy server would start again at once, and make the server busier.
func (r readers) newIdleTimer(end func()) *idleTimer {
	t := &idleTimer{waiting: r.waiting}
	t.Timer = time.AfterFunc(readIdleTimeout, func() {
		if t.checks.Add(-1) <= 0 || t.waiting.Load() > 0 {
			end()
			return
		}
		t.Reset(readYieldInterval)
	})
	return t
}

// restart begins the wait for a further message.
func (t *idleTimer) restart() {
	t.checks.Store(int64(readIdleTimeout / readYieldInterval))
	if t.waiting.Load() > 0 {
		t.Reset(readBusyTimeout)
		return
	}
	t.Reset(readYieldInterval)
}

// read passes the journal's messages to the sender, until the journal is idle, the feed is paused, or another reader
// needs the slot.
func (f *feed) read(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var err error
	if !f.fetch(ctx) {
		err = f.follow(ctx, cancel)
	}
	f.mu.Lock()
	f.reading = false
	f.mu.Unlock()
	if err != nil && ctx.Err() == nil && !errors.Is(err, errYield) {
		f.sender.end(f, fault.New(fault.NotReady, "the journal cannot be read on: %w", err))
		return
	}
	if f.done() {
		f.sender.end(f, errClosed())
		return
	}
	f.onHead(f.journal.lastSequence()) // the journal may have advanced while the reader ended
}

// follow reads with a consumer, once it has a slot. It calls end when the journal is idle.
func (f *feed) follow(ctx context.Context, end func()) error {
	all := f.sender.readers
	return all.withSlot(ctx, func() error {
		idle := all.newIdleTimer(end)
		defer idle.Stop()
		handed := 0
		return f.journal.log.FollowBurst(ctx, f.nextSequence(), readBytes, func(m bus.Message) error {
			idle.Stop()
			defer idle.restart()
			if handed += len(m.Data); handed > readQuantum && all.waiting.Load() > 0 {
				return errYield
			}
			return f.handOver(f.sender.ctx, m)
		})
	})
}

// fetch passes on a few small messages without a consumer, if no slot is free, and reports whether it got any. Otherwise
// more lightly written journals than slots would create and delete a consumer for each write. JetStream serves those
// requests before the queries that every command and change of role needs.
func (f *feed) fetch(ctx context.Context) (got bool) {
	all, next, last := f.sender.readers, f.nextSequence(), f.journal.lastSequence()
	if all.fetchers == nil || len(all.slots) < cap(all.slots) || f.large || last >= next+fetchMessages {
		return false
	}
	select {
	case all.fetchers <- struct{}{}:
		defer func() { <-all.fetchers }()
	case <-ctx.Done():
		return false
	}
	for ; next <= last && !f.large; next++ {
		request, cancel := context.WithTimeout(ctx, readIdleTimeout)
		m, err := f.journal.log.Get(request, next)
		// A consumer tells why a message is missing, and notices if a closed journal's stream has been replaced.
		if cancel(); err != nil || !f.journal.isOpen() {
			break
		}
		if got = true; f.handOver(ctx, m) != nil {
			break
		}
	}
	return got
}

func (f *feed) nextSequence() uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.next
}

// handOver passes a message to the sender, and waits until the sender takes it. It returns errYield if the feed is
// paused, ended or done.
func (f *feed) handOver(ctx context.Context, m bus.Message) error {
	f.mu.Lock()
	enough, offset := f.paused || f.ended, int(f.offset)
	f.mu.Unlock()
	if enough {
		return errYield
	}
	f.large = len(m.Data) > fetchBytes
	if offset >= len(m.Data) { // the follower's part belongs to another message
		offset = 0
	}
	select {
	case f.sender.readers.pieces <- piece{f, m, offset}:
		f.mu.Lock()
		f.next, f.offset = m.Sequence+1, 0
		f.mu.Unlock()
		if f.done() {
			return errYield
		}
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
