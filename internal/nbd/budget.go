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

const (
	// patience is how long a client may take to send the data of a WRITE, or to accept a batch of replies, before it loses
	// its part of the budget to those who wait. A request waits for at most two such rounds.
	patience = 200 * time.Millisecond
	// reclaimInterval is how often the budget looks for slow clients, while requests wait for it.
	reclaimInterval = patience / 4
)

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
type budget struct {
	bytes *semaphore.Weighted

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

func newBudget(bytes int) *budget {
	return &budget{bytes: semaphore.NewWeighted(int64(bytes)), holders: map[holder]struct{}{}, waiters: map[*waiter]struct{}{}}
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

// tryAcquire takes n bytes if they are free and no request waits.
func (b *budget) tryAcquire(n int) bool { return b.bytes.TryAcquire(int64(n)) }

// acquire waits for n bytes. Unless the request is ready, which means that its data has arrived, the wait may end with
// [errDiverted].
func (b *budget) acquire(ctx context.Context, n int, ready bool) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	w := &waiter{ready: ready, cancel: cancel}
	b.mu.Lock()
	b.waiters[w] = struct{}{}
	if !b.reclaiming {
		b.reclaiming = true
		time.AfterFunc(reclaimInterval, b.reclaim)
	}
	b.mu.Unlock()

	err := b.bytes.Acquire(ctx, int64(n))
	b.mu.Lock()
	delete(b.waiters, w)
	b.mu.Unlock()
	if err != nil {
		return context.Cause(ctx)
	}
	return nil
}

func (b *budget) release(n int) {
	if n > 0 {
		b.bytes.Release(int64(n))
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

	limit := time.Now().Add(-patience)
	slow := slices.DeleteFunc(holders, func(h holder) bool { return !h.waitsSince(limit) })
	if len(slow) > 0 {
		b.divert() // first, or the memory would go to the next slow clients
	}
	for _, h := range slow {
		h.yield()
	}
	time.AfterFunc(reclaimInterval, b.reclaim)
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
