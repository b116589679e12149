package nbd

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
)

// reclaimsPerTimeout is how often the budget looks for slow clients within [Limits.SlowTimeout], while requests wait.
const reclaimsPerTimeout = 4

// errDiverted means that a request must go on without memory, because slow clients may be ahead of it in the queue.
var errDiverted = errors.New("slow clients compete for the memory")

// holder is one direction of a connection, which has memory of the budget while it waits for its client.
type holder interface {
	// waitsSince reports whether it holds such memory, and began to wait before t.
	waitsSince(t time.Time) bool
	// yield makes it give that memory back soon. It does not block.
	yield()
}

// budget is the memory that the requests of all connections share. Requests get it in order of arrival.
//
// A client shows only after it has got memory that it is slow. So it is not enough to take the memory back: hundreds of
// slow clients in the queue would each have their turn. A slow client therefore also empties the queue of all requests
// that still depend on their clients.
//
// Whether a client accepts a reply shows only once the device has read the data, which may take long. So READs leave a
// part of the budget to WRITEs, and do not wait for long themselves.
type budget struct {
	bytes       *semaphore.Weighted
	reads       *semaphore.Weighted // of those bytes
	slowTimeout time.Duration

	mu         sync.Mutex // guards what follows; no holder is called under it
	holders    map[holder]struct{}
	waiters    map[*waiter]struct{}
	reclaiming bool // a call of reclaim is pending
}

// waiter is a request in the queue.
type waiter struct {
	ready  bool // it needs nothing more from its client, or cannot go on without memory
	cancel context.CancelCauseFunc
}

// charge is an amount of the budget.
type charge struct {
	bytes int
	reads int // of those bytes, how many are for READs
	// share limits the bytes too, unless it is nil. A request waits for it before it joins the queue of all.
	share *semaphore.Weighted
}

func newBudget(l Limits) *budget {
	return &budget{
		bytes:       semaphore.NewWeighted(int64(l.BytesTotal)),
		reads:       semaphore.NewWeighted(int64(max(l.BytesTotal/4*3, memoryFor(l.PayloadMax)))),
		slowTimeout: l.SlowTimeout,
		holders:     map[holder]struct{}{},
		waiters:     map[*waiter]struct{}{},
	}
}

// watch makes the budget reclaim memory from h, until stop is called.
func (b *budget) watch(h holder) (stop func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.holders[h] = struct{}{}
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.holders, h)
	}
}

// tryAcquire takes c if that is free and no request waits for it.
func (b *budget) tryAcquire(c charge) bool {
	part, n := b.partFor(c)
	if part != nil && !part.TryAcquire(n) {
		return false
	}
	if !b.bytes.TryAcquire(int64(c.bytes)) {
		b.releasePart(c)
		return false
	}
	return true
}

// acquire waits for c. Unless the request is ready, which means that it is a WRITE whose data has arrived or finds no
// room in the spool, the wait may end with [errDiverted].
func (b *budget) acquire(ctx context.Context, c charge, ready bool) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	w := &waiter{ready: ready, cancel: cancel}
	b.mu.Lock()
	b.waiters[w] = struct{}{}
	if !b.reclaiming {
		b.reclaiming = true
		time.AfterFunc(b.slowTimeout/reclaimsPerTimeout, b.reclaim)
	}
	b.mu.Unlock()
	defer func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.waiters, w)
	}()

	if c.reads > 0 {
		defer time.AfterFunc(b.slowTimeout, func() { cancel(errDiverted) }).Stop()
	}
	if part, n := b.partFor(c); part != nil && part.Acquire(ctx, n) != nil {
		return context.Cause(ctx)
	}
	if b.bytes.Acquire(ctx, int64(c.bytes)) != nil {
		b.releasePart(c)
		return context.Cause(ctx)
	}
	return nil
}

func (b *budget) release(c charge) {
	if c.bytes > 0 {
		b.bytes.Release(int64(c.bytes))
	}
	b.releasePart(c)
}

// partFor returns the part of the budget to which c is limited, or nil, and how much c takes of it.
func (b *budget) partFor(c charge) (part *semaphore.Weighted, n int64) {
	if c.reads > 0 {
		return b.reads, int64(c.reads)
	}
	return c.share, int64(c.bytes)
}

func (b *budget) releasePart(c charge) {
	if part, n := b.partFor(c); part != nil {
		part.Release(n)
	}
}

// reclaim takes memory back from slow clients. It repeats itself for as long as requests wait.
func (b *budget) reclaim() {
	b.mu.Lock()
	b.reclaiming = len(b.waiters) > 0
	if !b.reclaiming {
		b.mu.Unlock()
		return
	}
	holders := slices.Collect(maps.Keys(b.holders))
	b.mu.Unlock()

	limit := time.Now().Add(-b.slowTimeout)
	slow := slices.DeleteFunc(holders, func(h holder) bool { return !h.waitsSince(limit) })
	if len(slow) > 0 {
		b.divert() // first, or the memory would go to the next slow clients
	}
	for _, h := range slow {
		h.yield()
	}
	time.AfterFunc(b.slowTimeout/reclaimsPerTimeout, b.reclaim)
}

// divert ends the wait of all requests that are not ready.
func (b *budget) divert() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for w := range b.waiters {
		if !w.ready {
			w.cancel(errDiverted)
		}
	}
}
