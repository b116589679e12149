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
	// While all slots are taken, a light feed fetches its messages one by one, up to fetchBytes in a turn. The queue sends
	// those first, so the turn is short. At most fetchersMax feeds fetch at a time.
	fetchBytes  = creditBytes
	fetchersMax = 16
)

// readers limits the journal readers of one sender. A reader keeps its slot until its backlog is sent, so this also
// bounds the queue, and the incomplete messages at the follower.
type readers struct {
	slots    chan struct{}
	waiting  *atomic.Int32
	fetchers chan struct{} // the slots of [feed.fetch]
}

func newReaders(budget int) readers {
	return readers{
		slots: make(chan struct{}, memory.Cap(readersMax, budget)), waiting: new(atomic.Int32),
		fetchers: make(chan struct{}, memory.Cap(fetchersMax, budget)),
	}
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

// newIdleTimer returns a timer that allows readIdleTimeout for the first message, even if others wait. That message is
// known to exist, so a reader that gave up on a busy server would start again at once, and make the server busier.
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
		defer f.awaitSent()
		idle := all.newIdleTimer(end)
		defer idle.Stop()
		handed := 0 // while others wait
		f.heavy = false
		return f.journal.log.FollowBurst(ctx, f.nextSequence(), readBytes, func(m bus.Message) error {
			idle.Stop()
			defer idle.restart()
			if all.waiting.Load() > 0 {
				handed += len(m.Data)
			}
			if handed > readQuantum {
				return errYield
			}
			return f.handOver(f.sender.ctx, m)
		})
	})
}

// fetch passes on a light feed's messages without a consumer, if no slot is free, and reports whether it got any.
//
// Without it, a light feed would wait for the backlogs of heavy ones. Also, if more journals are lightly written than there
// are slots, each write would create and delete a consumer. JetStream serves those requests before the queries that every
// command and change of role needs.
func (f *feed) fetch(ctx context.Context) (got bool) {
	all := f.sender.readers
	next := f.nextSequence()
	last := f.journal.lastSequence()
	slotFree := len(all.slots) < cap(all.slots)
	if slotFree || f.heavy {
		return false
	}
	select {
	case all.fetchers <- struct{}{}:
		defer func() { <-all.fetchers }()
	case <-ctx.Done():
		return false
	}
	defer f.awaitSent()

	for fetched := 0; next <= last; next++ {
		request, cancel := context.WithTimeout(ctx, readIdleTimeout)
		m, err := f.journal.log.Get(request, next)
		cancel()
		// A consumer tells why a message is missing, and notices if a closed journal's stream has been replaced.
		if err != nil || !f.journal.isOpen() {
			break
		}
		fetched += len(m.Data)
		f.heavy = fetched > fetchBytes
		if f.heavy {
			break
		}
		got = true
		if f.handOver(ctx, m) != nil {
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

// handOver queues a message for the sender, and waits while the feed's backlog is full. It returns errYield if the feed is
// paused, ended or done.
func (f *feed) handOver(ctx context.Context, m bus.Message) error {
	f.mu.Lock()
	enough := f.paused || f.ended
	offset := int(f.offset)
	f.mu.Unlock()
	if enough {
		return errYield
	}
	if offset >= len(m.Data) { // the follower's part belongs to another message
		offset = 0
	}
	f.sender.queue.push(&f.backlog, m, offset)
	f.sender.signal()
	f.mu.Lock()
	f.next = m.Sequence + 1
	f.offset = 0
	f.mu.Unlock()
	if f.done() {
		return errYield
	}
	return f.sender.queue.await(ctx, &f.backlog, backlogMax)
}

// awaitSent waits until the feed's backlog is empty.
func (f *feed) awaitSent() {
	_ = f.sender.queue.await(f.sender.ctx, &f.backlog, 0) // fails only when the sender ends
}
