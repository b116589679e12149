package feed

import (
	"context"
	"slices"
	"sync"
	"time"

	"tidemark/internal/base/wait"
)

// Bounds of what may be under way over a link, in bytes. The least keeps a link of 256 kbit/s busy
// for a second; the most is what a fast link with a long round trip needs, and far below what makes a NATS
// server give a connection up.
const (
	windowMin   = 32 << 10
	windowBegin = 128 << 10
	windowMax   = 16 << 20
)

// queueTime is how long what is sent may wait in front of a link: more makes nothing faster, and
// every question slower.
const queueTime = 150 * time.Millisecond

// leastAge is how long the shortest trip counts, because a link may become another. While much is under
// way all the time, none is as short as it could be: then one is measured behind a lullPart-th of it.
const (
	leastAge = time.Minute
	lullPart = 4
)

// Sample is what was seen of a link between two looks.
type Sample struct {
	Trip  time.Duration // of a question and its answer, behind all that was under way
	Least time.Duration // the shortest lately, which the window knows
	Bytes int64         // that came
	Over  time.Duration
	Full  bool // more would have been sent, had it been allowed
}

// rate is what came in a second.
func (s Sample) rate() float64 { return float64(s.Bytes) / max(s.Over, time.Millisecond).Seconds() }

// fit decides how much may be under way from now on. It doubles as long as what is sent waits
// for no one, and returns to what the link carries when it waits for long.
func fit(limit int64, s Sample) int64 {
	queue := s.Trip - s.Least
	bearable := queueTime + s.Least/2
	switch {
	case s.Full && queue < bearable:
		limit *= 2
	case queue > 2*bearable:
		limit = max(limit/2, int64(s.rate()*(s.Least+bearable).Seconds()))
	}
	return min(max(limit, windowMin), windowMax)
}

// Window bounds the bytes that are under way over a link, for all that is asked over it.
type Window struct {
	mu    sync.Mutex
	limit int64
	most  int64       // that limit may become
	taken int64       // by what is asked for piece by piece
	full  bool        // since the last sample
	fills wait.Signal // is rung when it becomes full
	rate  float64
	trip  time.Duration // of the last sample
	came  time.Time     // what was sent over the link before this has come
	least time.Duration // the shortest trip, and for how long it has been that
	age   time.Duration
	lull  int             // how many trips are left that say nothing of the limit: less is, or was, under way
	line  []chan struct{} // who waits for room; the first is told when there may be some
}

// NewWindow returns a window for a link of which nothing is known.
func NewWindow() *Window { return NewWindowUpTo(windowMax) }

// NewWindowUpTo returns a window that grows to so many bytes at most.
func NewWindowUpTo(most int64) *Window { return &Window{limit: windowBegin, most: most} }

// Fit adapts the window to a link.
func (w *Window) Fit(s Sample) {
	w.mu.Lock()
	defer w.mu.Unlock()
	s.Full, w.full = w.full, false
	w.trip, w.came = s.Trip, time.Now().Add(-s.Trip)
	defer w.announce()
	w.age += s.Over
	if w.lull > 0 {
		if w.lull--; w.lull == 1 { // the one before came behind what was sent earlier, the next sees too little
			w.least, w.age = s.Trip, 0
		}
		return
	}
	if s.Full { // else what came says nothing of what could have
		w.rate = s.rate()
	}
	if w.least == 0 || s.Trip < w.least {
		w.least, w.age = s.Trip, 0
	}
	if w.age > leastAge {
		w.lull = 3
	}
	s.Least = w.least
	w.limit = min(fit(w.limit, s), w.most)
}

// room is how much may be under way now. It is called under the lock.
func (w *Window) room() int64 {
	if w.lull > 1 {
		return w.limit / lullPart
	}
	return w.limit
}

// Filled returns what is closed once the window is full: more would have been sent since the last sample, had it been allowed.
func (w *Window) Filled() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	filled := w.fills.Watch()
	if w.full {
		w.fills.Notify()
	}
	return filled
}

// fill is called under the lock.
func (w *Window) fill() {
	w.full = true
	w.fills.Notify()
}

// Rate is what the link carries in bytes per second; zero: more than was tried.
func (w *Window) Rate() float64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rate
}

// Limit returns how much may be under way.
func (w *Window) Limit() int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.limit
}

// Trip is how long a question and its answer took last.
func (w *Window) Trip() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.trip
}

// Came returns a moment up to which all has come that was sent over the link; zero: none is known.
func (w *Window) Came() time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.came
}

// Left returns what may be under way besides what was taken.
func (w *Window) Left() int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return max(w.room()-w.taken, windowMin/2)
}

// Take waits until n more bytes may be under way; they are until Give. What is larger than the
// window goes alone. Who came first is served first: else those who ask for piece after piece would
// take all that they give back, and a question would hardly ever have its turn.
func (w *Window) Take(ctx context.Context, n int64) error {
	me := make(chan struct{}, 1)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.line = append(w.line, me)
	defer func() {
		w.line = slices.DeleteFunc(w.line, func(c chan struct{}) bool { return c == me })
		w.announce()
	}()
	for ctx.Err() == nil {
		if w.line[0] == me && w.hasRoom(n) {
			w.taken += n
			return nil
		}
		w.fill()
		w.mu.Unlock()
		select {
		case <-me:
		case <-ctx.Done():
		}
		w.mu.Lock()
	}
	return ctx.Err()
}

// TryTake is Take for what can wait: false says that there is no room now, or that others wait for it.
func (w *Window) TryTake(n int64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.line) > 0 || !w.hasRoom(n) {
		w.fill()
		return false
	}
	w.taken += n
	return true
}

// hasRoom is called under the lock.
func (w *Window) hasRoom(n int64) bool { return w.taken == 0 || w.taken+n <= w.room() }

// Give says that n bytes have come, or never will.
func (w *Window) Give(n int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.taken -= n
	w.announce()
}

// used says that all that was allowed was sent.
func (w *Window) used() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.fill()
}

// announce has the first who waits look for room. It is called under the lock.
func (w *Window) announce() {
	if len(w.line) == 0 {
		return
	}
	select {
	case w.line[0] <- struct{}{}:
	default:
	}
}
