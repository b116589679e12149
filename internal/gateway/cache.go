package gateway

import (
	"slices"
	"time"

	"tidemark/events"
)

// A guest that writes faster than the owner fills the cache. Its writes then wait for room, which each of the owner's
// replies makes, and not for their own outcomes, which come only after the whole backlog. The last quarter of the cache
// is a reserve for the moments in which the owner does not reply, as during a slow sync: a write uses it after waiting
// for crowdedDelay. So the guest slows down instead of stopping.
const crowdedDelay = 20 * time.Millisecond

// cacheCrowded reports whether the cache has only its reserve left.
func (l *link) cacheCrowded() bool {
	return l.cache.pending.count >= pendingMax/4*3 || l.cache.pending.bytes >= l.pendingBytesMax()/4*3
}

// cacheFull reports whether the cache has no room at all.
func (l *link) cacheFull() bool {
	return l.cache.pending.count >= pendingMax || l.cache.pending.bytes >= l.pendingBytesMax()
}

// mayCache reports whether a queued write may be acknowledged without the owner. Nothing is cached while a barrier is
// queued, because the barrier may be waiting for the cached writes to be delivered.
func (l *link) mayCache(r *request) bool {
	queued := r.done != nil && !r.inFlight && !r.retired
	if !queued || r.hold.err != nil || l.barriers != 0 {
		return false
	}
	return slices.Contains(l.cache.leases, r.hold.Image)
}

// cacheWrite stores a queued write in the front log, and acknowledges it. It reports whether the log took it.
func (l *link) cacheWrite(r *request) bool {
	r.entry.Before = []events.Position{r.hold.since} // names the lease
	l.log.add(r.entry, l.committed)
	if l.log.write(&l.state, l.committed) != nil {
		r.entry.Before = nil
		return false
	}
	r.cached = true
	l.cache.last = r.number()
	l.cache.pending.add(r, 1)
	l.answer(&r.waiter, nil)
	return true
}

// cacheWaiting caches the waiting writes that have room, in order. Those that have waited for the given delay may use
// the reserve. A write that can no longer be cached stays in the queue, and is acknowledged after its outcome.
func (l *link) cacheWaiting(delay time.Duration) {
	c := &l.cache
	for len(c.waiting) > 0 {
		r := c.waiting[0]
		if l.mayCache(r) {
			if l.cacheFull() {
				return
			}
			if left := delay - time.Since(r.since); left > 0 && l.cacheCrowded() {
				c.timer.Reset(left)
				return
			}
			l.cacheWrite(r)
		}
		c.waiting[0] = nil
		c.waiting = c.waiting[1:]
	}
}
