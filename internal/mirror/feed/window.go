package feed

import (
	"context"
	"slices"
	"sync"
	"time"

	"tidemark/internal/base/memory"
	"tidemark/internal/base/wait"
)

// Bounds of the bytes in flight over a link. The minimum keeps a link of 256 kbit/s busy for a second. The maximum is
// what a fast link with a long round trip needs, and far below what makes a NATS server drop a connection.
const (
	windowMin     = 32 << 10
	windowInitial = 128 << 10
	windowMax     = 16 << 20
)

// targetQueueDelay is how long data may queue in front of a link: more makes nothing faster, and every request slower.
const targetQueueDelay = 150 * time.Millisecond

// minTripRetention is how long the shortest round trip stays valid, because a link's path may change. Under constant
// load every trip includes queueing, so it is then measured again during a lull, with 1/lullPart of the window.
const (
	minTripRetention = time.Minute
	lullPart         = 4
)

// Sample is the measurement of a link between two probes.
type Sample struct {
	Trip  time.Duration // round trip of a probe, queued after all data in flight
	Least time.Duration // the shortest recent trip; set by the window
	Bytes int64         // received
	Over  time.Duration
	Full  bool // the window limited the sending
}

// rate is the received bytes per second.
func (s Sample) rate() float64 { return float64(s.Bytes) / max(s.Over, time.Millisecond).Seconds() }

// nextLimit returns the next size of the window. It doubles while the window is full and data hardly queues, and falls
// back to the link's capacity when data queues for long.
func nextLimit(limit int64, s Sample) int64 {
	queue := s.Trip - s.Least
	tolerated := targetQueueDelay + s.Least/2
	switch {
	case s.Full && queue < tolerated:
		limit *= 2
	case queue > 2*tolerated:
		limit = max(limit/2, int64(s.rate()*(s.Least+tolerated).Seconds()))
	}
	return min(max(limit, windowMin), windowMax)
}

// Window bounds the bytes in flight over a link, for all requests and feeds together.
type Window struct {
	mu             sync.Mutex
	limit          int64
	limitMax       int64       // upper bound of limit
	taken          int64       // by Take and TryTake
	full           bool        // since the last sample
	fills          wait.Signal // notified when it becomes full
	rate           float64
	trip           time.Duration // of the last sample
	deliveredUntil time.Time     // all that was sent over the link before this time has arrived
	minTrip        time.Duration // the shortest trip; age is the time since it was measured
	age            time.Duration
	lull           int             // samples left in a lull; they do not adjust the limit
	waiters        []chan struct{} // in order; the first is signalled when there may be capacity
}

// NewWindow returns a window for a link of which nothing is known.
func NewWindow() *Window { return NewWindowUpTo(windowMax) }

// NewWindowWithin is [NewWindow] for a process with a memory budget.
func NewWindowWithin(b memory.Budget) *Window {
	return NewWindowUpTo(int64(memory.Cap(windowMax, b.Window)))
}

// NewWindowUpTo returns a window that grows to at most the given number of bytes.
func NewWindowUpTo(most int64) *Window { return &Window{limit: windowInitial, limitMax: most} }

// Fit adapts the window to a new sample. It overwrites the sample's Full and Least with its own values.
func (w *Window) Fit(s Sample) {
	w.mu.Lock()
	defer w.mu.Unlock()
	s.Full, w.full = w.full, false
	w.trip, w.deliveredUntil = s.Trip, time.Now().Add(-s.Trip)
	defer w.wakeFirst()
	w.age += s.Over
	if w.lull > 0 {
		if w.lull--; w.lull == 1 { // the previous probe queued after earlier data, and the next sees too little traffic
			w.minTrip, w.age = s.Trip, 0
		}
		return
	}
	if s.Full { // otherwise the received bytes do not show the link's capacity
		w.rate = s.rate()
	}
	if w.minTrip == 0 || s.Trip < w.minTrip {
		w.minTrip, w.age = s.Trip, 0
	}
	if w.age > minTripRetention {
		w.lull = 3
	}
	s.Least = w.minTrip
	w.limit = min(nextLimit(w.limit, s), w.limitMax)
}

// capacity is how many bytes may be in flight now. It is called under the lock.
func (w *Window) capacity() int64 {
	if w.lull > 1 {
		return w.limit / lullPart
	}
	return w.limit
}

// Filled returns a channel that is closed once the window has limited the sending since the last sample.
func (w *Window) Filled() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	filled := w.fills.Watch()
	if w.full {
		w.fills.Notify()
	}
	return filled
}

// markFullLocked is markFull for a caller that holds w.mu.
func (w *Window) markFullLocked() {
	w.full = true
	w.fills.Notify()
}

// Rate is the link's capacity in bytes per second; zero: it was never saturated.
func (w *Window) Rate() float64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rate
}

// Limit returns how many bytes may be in flight.
func (w *Window) Limit() int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.limit
}

// Trip returns the last round-trip time.
func (w *Window) Trip() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.trip
}

// DeliveredUntil returns a time before which all that was sent over the link has arrived; zero: none is known.
func (w *Window) DeliveredUntil() time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.deliveredUntil
}

// Left returns how many bytes may be in flight besides those taken. It is never less than windowMin/2.
func (w *Window) Left() int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return max(w.capacity()-w.taken, windowMin/2)
}

// Take waits until n more bytes may be in flight, and reserves them until Give. A request larger than the window is
// admitted when nothing else is taken. Waiters are served in order: otherwise callers that fetch piece after piece
// would retake all that they give back, and starve the small requests.
func (w *Window) Take(ctx context.Context, n int64) error {
	me := make(chan struct{}, 1)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.waiters = append(w.waiters, me)
	defer func() {
		w.waiters = slices.DeleteFunc(w.waiters, func(c chan struct{}) bool { return c == me })
		w.wakeFirst()
	}()
	for ctx.Err() == nil {
		if w.waiters[0] == me && w.fits(n) {
			w.taken += n
			return nil
		}
		w.markFullLocked()
		w.mu.Unlock()
		wait.Receive(ctx, me)
		w.mu.Lock()
	}
	return ctx.Err()
}

// TryTake is Take without waiting. It returns false if there is no capacity now, or others wait for it.
func (w *Window) TryTake(n int64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.waiters) > 0 || !w.fits(n) {
		w.markFullLocked()
		return false
	}
	w.taken += n
	return true
}

// fits reports whether n more bytes may be taken now. The caller holds w.mu.
func (w *Window) fits(n int64) bool { return w.taken == 0 || w.taken+n <= w.capacity() }

// Give releases n bytes that have arrived, or never will.
func (w *Window) Give(n int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.taken -= n
	w.wakeFirst()
}

// markFull records that a source has used up its window.
func (w *Window) markFull() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.markFullLocked()
}

// wakeFirst wakes the first waiter. It is called under the lock.
func (w *Window) wakeFirst() {
	if len(w.waiters) == 0 {
		return
	}
	wait.Wake(w.waiters[0])
}
