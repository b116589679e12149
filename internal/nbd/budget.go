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

// reclaimsPerPatience is how often the budget looks for slow clients within [Limits.Patience], while requests wait.
const reclaimsPerPatience = 4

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
	bytes    *semaphore.Weighted
	reads    *semaphore.Weighted // of those bytes
	patience time.Duration

	mu         sync.Mutex // guards what follows; no holder is called under it
	holders    map[holder]struct{}
	waiters    map[*waiter]struct{}
	reclaiming bool // a call of reclaim is pending
}

// waiter is a request in the queue.
type waiter struct {
	ready  bool // it needs nothing more from its client
	cancel context.CancelCauseFunc
}

// charge is an amount of the budget.
type charge struct {
	bytes int
	reads int // of those bytes, how many are for READs
}

func newBudget(l Limits) *budget {
	return &budget{
		bytes:    semaphore.NewWeighted(int64(l.BytesTotal)),
		reads:    semaphore.NewWeighted(int64(max(l.BytesTotal/4*3, memoryFor(l.PayloadMax)))),
		patience: l.Patience,
		holders:  map[holder]struct{}{},
		waiters:  map[*waiter]struct{}{},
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
	if c.reads > 0 && !b.reads.TryAcquire(int64(c.reads)) {
		return false
	}
	if !b.bytes.TryAcquire(int64(c.bytes)) {
		b.release(charge{reads: c.reads})
		return false
	}
	return true
}

// acquire waits for c. Unless the request is ready, which means that it is a WRITE whose data has arrived, the wait may
// end with [errDiverted].
func (b *budget) acquire(ctx context.Context, c charge, ready bool) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	w := &waiter{ready: ready, cancel: cancel}
	b.mu.Lock()
	b.waiters[w] = struct{}{}
	if !b.reclaiming {
		b.reclaiming = true
		time.AfterFunc(b.patience/reclaimsPerPatience, b.reclaim)
	}
	b.mu.Unlock()
	defer func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.waiters, w)
	}()

	if c.reads > 0 {
		defer time.AfterFunc(b.patience, func() { cancel(errDiverted) }).Stop()
		if b.reads.Acquire(ctx, int64(c.reads)) != nil {
			return context.Cause(ctx)
		}
	}
	if b.bytes.Acquire(ctx, int64(c.bytes)) != nil {
		b.release(charge{reads: c.reads})
		return context.Cause(ctx)
	}
	return nil
}

func (b *budget) release(c charge) {
	if c.bytes > 0 {
		b.bytes.Release(int64(c.bytes))
	}
	if c.reads > 0 {
		b.reads.Release(int64(c.reads))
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

	limit := time.Now().Add(-b.patience)
	slow := slices.DeleteFunc(holders, func(h holder) bool { return !h.waitsSince(limit) })
	if len(slow) > 0 {
		b.divert() // first, or the memory would go to the next slow clients
	}
	for _, h := range slow {
		h.yield()
	}
	time.AfterFunc(b.patience/reclaimsPerPatience, b.reclaim)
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
