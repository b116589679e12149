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

// mayCache reports whether a queued write may be acknowledged before the owner has it. That needs a lease on the image.
// It is also ruled out while a barrier is queued, which is a request such as a snapshot or a close. The barrier may be
// waiting until all acknowledged writes are delivered.
func (l *link) mayCache(r *request) bool {
	queued := r.done != nil && !r.inFlight && !r.retired
	if !queued || r.hold.err != nil || l.barriers != 0 {
		return false
	}
	return slices.Contains(l.cache.leases, r.hold.Image)
}

// cacheWrite stores a queued write in the front log, and acknowledges it before the owner has it. If the log cannot be
// written, cacheWrite returns false, and the write stays unacknowledged.
func (l *link) cacheWrite(r *request) bool {
	r.entry.Before = []events.Position{r.hold.since} // tells the owner under which lease the write was acknowledged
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

// cacheWaiting logs and acknowledges the writes that have been waiting for room in the write cache, oldest first, as
// far as there is room. The last quarter of the cache is a reserve, which a write may use only after it has waited for
// delay. A write that may no longer be cached, as after a recall of its lease, stays in the send queue and is
// acknowledged when the owner has executed it.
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
