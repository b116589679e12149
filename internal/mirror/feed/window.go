package feed

import (
	"math"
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

// With each sample, a window that fills the link grows by the geometric mean of its size and windowStep. It also shrinks by
// a part of its size that rises with the queue, and windowDecay scales that part. Single trips are noisy, so with a larger
// decay the windows on one link would drift apart for many seconds.
const (
	windowStep  = 2 << 10
	windowDecay = 0.11
)

// targetQueueDelay is how long data may queue in front of a link: more makes nothing faster, and every request slower.
const targetQueueDelay = 100 * time.Millisecond

// A link's route may change, so its shortest round trip is measured again in a lull: a period in which only 1/lullPart of
// the window is used. A lull lasts lullMin, and at least lullSamples measurements. It begins with each lullInterval of the
// wall clock, so that all nodes at both ends of a link have their lulls together. Otherwise a node would take the queue
// of another node for a part of the shortest round trip, add its own queue on top, and starve the other node.
const (
	lullInterval = time.Minute
	lullMin      = time.Second
	lullSamples  = 2
	lullPart     = 4
)

// A window that has shrunk to 1/collapsePart of its size without ending the queue has a lull at once. The queue is probably
// that of other traffic, and the window would otherwise stay small for up to a minute.
const collapsePart = 6

// Sample is the measurement of a link between two probes.
type Sample struct {
	At    time.Time     // when the probe returned
	Trip  time.Duration // round trip of a probe, queued after all data in flight
	Least time.Duration // the shortest recent trip; set by the window
	Last  time.Duration // the trip of the previous probe outside a lull; set by the window
	Bytes int64         // received
	Over  time.Duration
	Full  bool // the window limited the sending
	// Settled says that the window has caused the tolerated queue at some time. It is set by the window.
	Settled bool
}

// queue is the time that data spends in queues.
func (s Sample) queue() time.Duration { return s.Trip - s.Least }

// tolerated is the longest time that data should spend in queues.
func (s Sample) tolerated() time.Duration { return targetQueueDelay + s.Least/2 }

// rate is the received bytes per second.
func (s Sample) rate() float64 { return float64(s.Bytes) / max(s.Over, time.Millisecond).Seconds() }

// nextLimit returns the next limit for the bytes in flight over a link, given the present limit and the latest
// measurement s. The time that data spends in queues is the measured round trip minus the shortest one. The limit grows
// while it holds traffic back (s.Full) and that time is short. If data queues for long, the limit shrinks towards what
// the link can carry.
func nextLimit(limit int64, s Sample) int64 {
	queue := s.queue()
	tolerated := s.tolerated()
	fitting := int64(s.rate() * (s.Least + tolerated).Seconds()) // the bytes in flight that cause the tolerated queue
	empty := queue < tolerated/8
	short := queue < tolerated
	if s.Settled {
		// Frames come in bursts, so one probe may find a short queue on a full link. A large step would then take the
		// share of another window, so it needs two probes and a shorter queue.
		recentQueue := max(s.Trip, s.Last) - s.Least
		empty = recentQueue < tolerated/8
		short = recentQueue < tolerated/2
	}
	switch {
	case s.Full && empty:
		limit *= 2
	case s.Full && short:
		// Grow with care, because the sample shows only the queue that the previous limit caused. Doubling again could
		// make a synchronous flush wait for a second.
		limit = min(2*limit, max(limit, fitting*3/2))
	case queue > 2*tolerated:
		limit = max(limit/2, fitting)
	case s.Full:
		limit += gentleStep(float64(limit), s)
	}
	return min(max(limit, windowMin), windowMax)
}

// gentleStep returns the change of a limit that fills its link. Other nodes may use the same link, and see the same queue.
// That queue shrinks every node's limit by the same fraction, while a small limit grows by a larger fraction than a large
// limit. So all limits settle at one size.
func gentleStep(limit float64, s Sample) int64 {
	growth := min(math.Sqrt(limit*windowStep), limit/8) // or else no tolerable queue could stop a very small limit
	excess := float64(s.queue())/float64(s.tolerated()) - 0.5
	step := growth - limit*excess*windowDecay
	// Other traffic may cause a tolerated queue, and a smaller limit would then only leave the link idle. The limit must
	// not stand still either, or else unequal limits would stay unequal.
	if s.queue() < s.tolerated() {
		step = max(step, growth/4)
	}
	return int64(step)
}

// Window bounds the bytes in flight over a link, for all requests, syncs and feeds together (share.go).
type Window struct {
	mu             sync.Mutex
	limit          int64
	limitMax       int64       // upper bound of limit
	full           bool        // since the last sample
	fills          wait.Signal // notified when it becomes full
	rate           float64
	trip           time.Duration // of the last sample
	loadedTrip     time.Duration // of the last sample outside a lull, whose short queue says nothing about the limit
	deliveredUntil time.Time     // all that was sent over the link before this time has arrived
	minTrip        time.Duration // the shortest trip since the last lull began
	peak           int64         // the largest limit that was full since then
	settled        bool          // see [Sample]
	lull           lull

	requests, syncs reservations
	feeds           feedLoad
}

// lull is the state of the last or present lull.
type lull struct {
	due     time.Time     // by the wall clock
	samples int           // so far; zero when it is over
	minTrip time.Duration // among those
	ended   bool          // the next sample still shows its traffic
}

// NewWindow returns a window for a link of which nothing is known.
func NewWindow() *Window { return NewWindowUpTo(windowMax) }

// NewWindowWithin is [NewWindow] for a process with a memory budget.
func NewWindowWithin(b memory.Budget) *Window {
	return NewWindowUpTo(int64(memory.Cap(windowMax, b.Window)))
}

// NewWindowUpTo returns a window that grows to at most the given number of bytes.
func NewWindowUpTo(most int64) *Window { return &Window{limit: windowInitial, limitMax: most} }

// Fit adapts the limit of bytes in flight to a new measurement of the link. It replaces the sample's Full, Least, Last
// and Settled by the window's own values.
//
// Fit also begins a lull: a short period with fewer bytes in flight, in which queues drain, so that the link's shortest
// round trip can be measured again. A lull begins once in each lullInterval, and when the limit has fallen to a small
// part of its peak. Measurements from a lull do not change the limit.
func (w *Window) Fit(s Sample) {
	w.mu.Lock()
	defer w.mu.Unlock()
	s.Full = w.full
	w.full = false
	w.trip = s.Trip
	w.deliveredUntil = time.Now().Add(-s.Trip)
	w.feeds.sample(s)
	defer w.wake()

	if w.lull.samples > 0 {
		w.continueLull(s)
		return
	}
	if w.lull.ended { // this sample still shows the reduced traffic of the lull
		w.lull.ended = false
		return
	}

	if s.Full { // otherwise the received bytes do not show the link's capacity
		w.rate = s.rate()
		w.peak = max(w.peak, w.limit)
	}
	if w.minTrip == 0 || s.Trip < w.minTrip {
		w.minTrip = s.Trip
	}
	s.Least = w.minTrip
	s.Last = w.loadedTrip
	w.loadedTrip = s.Trip
	if s.Full && s.queue() >= s.tolerated() {
		w.settled = true
	}
	s.Settled = w.settled
	w.limit = min(nextLimit(w.limit, s), w.limitMax)

	due := s.At.Truncate(lullInterval)
	isDue := !w.lull.due.IsZero() && !due.Equal(w.lull.due)
	collapsed := s.Full && w.limit <= w.peak/collapsePart
	w.lull.due = due
	if isDue || collapsed {
		w.lull = lull{due: due, samples: 1, minTrip: s.Trip}
	}
}

// continueLull handles a measurement during a lull, a short period with fewer bytes in flight, in which the link's
// shortest round trip is measured again. When the lull has lasted long enough, continueLull ends it, and adopts the
// lull's shortest round trip as the link's. The caller holds w.mu.
func (w *Window) continueLull(s Sample) {
	w.lull.minTrip = min(w.lull.minTrip, s.Trip)
	if w.lull.samples < lullSamples || s.At.Sub(w.lull.due).Abs() < lullMin {
		w.lull.samples++
		return
	}
	w.minTrip = w.lull.minTrip
	w.peak = 0
	w.lull = lull{due: w.lull.due, ended: true}
}

// capacity returns how many bytes may be in flight now. That is the limit, or only a part of it during a lull, in which
// queues drain so that the link's shortest round trip can be measured. The caller holds w.mu.
func (w *Window) capacity() int64 {
	if w.lull.samples > 0 {
		return w.limit / lullPart
	}
	return w.limit
}

// Filled returns a channel that is closed when the window holds traffic back. The channel is closed at once if that has
// already happened since the last call of [Window.Fit].
func (w *Window) Filled() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	filled := w.fills.Watch()
	if w.full {
		w.fills.Notify()
	}
	return filled
}

// markFull records that the window has limited the sending. The caller holds w.mu.
func (w *Window) markFull() {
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
