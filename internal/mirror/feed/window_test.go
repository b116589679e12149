package feed

import (
	"testing"
	"time"
)

// A window finds the bytes that a link needs to be busy, and keeps what waits in front of it short,
// from any window and over any link.
func TestWindowFitsTheLink(t *testing.T) {
	t.Parallel()
	for _, link := range []struct {
		name  string
		rate  float64 // bytes per second
		delay time.Duration
	}{
		{"256 kbit/s, a second", 32 << 10, time.Second},
		{"256 kbit/s, near", 32 << 10, 10 * time.Millisecond},
		{"1.5 Mbit/s", 187500, 50 * time.Millisecond},
		{"2 Mbit/s", 250e3, 50 * time.Millisecond},
		{"100 Mbit/s, far", 12.5e6, 200 * time.Millisecond},
		{"10 Gbit/s, near", 1.25e9, 200 * time.Microsecond},
	} {
		for _, begin := range []int64{windowMin, windowInitial, windowMax} {
			limit := begin
			s := Sample{Least: link.delay, Full: true}
			needed := link.rate * link.delay.Seconds()
			var queue time.Duration // the longest of the last 20 samples
			for i := range 60 {     // all that is allowed is under way all the time
				queued := max(float64(limit)-needed, 0)
				trip := link.delay + time.Duration(queued/link.rate*float64(time.Second))
				if i >= 40 {
					queue = max(queue, trip-link.delay)
				}
				carried := min(float64(limit)/trip.Seconds(), link.rate)
				s.Last = s.Trip
				s.Trip = trip
				s.Over = trip
				s.Bytes = int64(carried * trip.Seconds())
				s.Settled = s.Settled || s.queue() >= s.tolerated()
				limit = nextLimit(limit, s)
			}
			if float64(limit) < min(needed, windowMax) {
				t.Errorf("%s, from %d: %d bytes are under way, %.0f keep it busy", link.name, begin, limit, needed)
			}
			if queue > 2*(targetQueueDelay+link.delay/2) && limit > windowMin {
				t.Errorf("%s, from %d: what is sent waits for %s with %d bytes under way", link.name, begin, queue, limit)
			}
		}
	}
}

// What waits in front of a link stays short however long that is busy, and however far away it is
// from some time on.
func TestWindowStaysFitted(t *testing.T) {
	t.Parallel()
	for _, rate := range []float64{32 << 10, 250e3, 12.5e6} {
		w := NewWindow()
		delay, under := 50*time.Millisecond, 0.0 // what was under way when it was asked
		for busy := time.Duration(0); busy < 3*time.Hour; {
			if busy > time.Hour {
				delay = 300 * time.Millisecond
			}
			queue := time.Duration(max(under/rate-delay.Seconds(), 0) * float64(time.Second))
			trip := delay + queue
			over := trip + 20*time.Millisecond
			under = float64(w.Left())
			w.recordFrame(0, true, true)
			w.Fit(Sample{At: time.Unix(1e9, 0).Add(busy + over), Trip: trip, Bytes: int64(min(under/trip.Seconds(), rate) * over.Seconds()), Over: over})
			busy += over
			if bearable := 4*(targetQueueDelay+delay) + time.Duration(windowMin/rate*float64(time.Second)); busy%time.Hour > 10*time.Minute && queue > bearable {
				t.Fatalf("%.0f bytes per second: after %s what is sent waits for %s", rate, busy.Round(time.Second), queue)
			}
		}
		if needed := rate * delay.Seconds(); float64(w.Limit()) < min(needed, windowMax) {
			t.Errorf("%.0f bytes per second: %d bytes are under way, %.0f keep it busy", rate, w.Limit(), needed)
		}
	}
}

func TestCompressionThatPays(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		ratio, speed, rate float64
		pays               bool
	}{
		{0.5, 400e6, 0, true},       // of a link of which nothing is known each byte counts
		{0.99, 400e6, 250e3, false}, // what is noise
		{0.5, 400e6, 250e3, true},   // a slow link
		{0.5, 400e6, 110e6, true},   // 1 Gbit/s
		{0.5, 400e6, 1e9, false},    // the compressor is slower than the link
		{0.9, 400e6, 50e6, false},   // too little is won
	} {
		if worthCompressing(c.ratio, c.speed, c.rate) != c.pays {
			t.Errorf("%+v", c)
		}
	}
}

// Two nodes that fill one link come to share it, however unequally they begin.
func TestWindowsConverge(t *testing.T) {
	t.Parallel()
	const delay = 50 * time.Millisecond
	for _, rate := range []float64{2e6, 12.5e6} {
		limits := [2]int64{windowMin, int64(rate / 4)}
		for range 200 {
			trip := max(delay, time.Duration(float64(limits[0]+limits[1])/rate*float64(time.Second)))
			for i, limit := range limits {
				limits[i] = nextLimit(limit, Sample{Trip: trip, Last: trip, Least: delay, Bytes: limit, Over: trip, Full: true, Settled: true})
			}
		}
		if limits[0] < limits[1]*3/4 {
			t.Errorf("at %.0f bytes per second the windows are %d", rate, limits)
		}
	}
}

// A new window takes large steps even if its link's round trip has just become longer, which looks like a queue.
func TestNewWindowGrowsQuicklyOnALongerRoute(t *testing.T) {
	t.Parallel()
	const rate, delay = 12.5e6, 60 * time.Millisecond
	w, at := NewWindow(), time.Unix(6e8, 0) // a whole minute
	w.Fit(Sample{At: at, Trip: time.Millisecond, Over: time.Second})
	for range 4 {
		inFlight := w.Left()
		w.recordFrame(0, true, true)
		w.Fit(Sample{At: at, Trip: delay, Bytes: inFlight, Over: delay})
	}
	if needed := int64(rate * delay.Seconds()); w.Limit() < needed {
		t.Errorf("%d bytes are in flight, %d keep the link busy", w.Limit(), needed)
	}
}

// One probe that slips through between two bursts does not let a settled window take the share of another.
func TestSettledWindowIgnoresOneShortTrip(t *testing.T) {
	t.Parallel()
	const delay = 50 * time.Millisecond
	w := NewWindow()
	var limit int64
	for _, trip := range []time.Duration{delay, 4 * delay, delay} {
		limit = w.Limit()
		w.recordFrame(0, true, true)
		w.Fit(Sample{Trip: trip, Bytes: limit, Over: trip})
	}
	if next := w.Limit(); next > limit*5/4 {
		t.Errorf("the window has grown from %d to %d bytes", limit, next)
	}
}

// After a lull the queue is short until all windows have filled again. The first to measure that must not take the
// share of the others.
func TestSettledWindowKeepsItsSizeAfterALull(t *testing.T) {
	t.Parallel()
	const delay = 50 * time.Millisecond
	w := NewWindow()
	minute := time.Unix(6e8, 0)
	fit := func(at, trip time.Duration) {
		inFlight := w.Left()
		w.recordFrame(0, true, true)
		w.Fit(Sample{At: minute.Add(at), Trip: trip, Bytes: inFlight, Over: trip})
	}
	fit(-2*time.Second, delay)
	fit(-time.Second, 4*delay)
	fit(0, 4*delay) // begins the lull
	limit := w.Limit()
	for range lullSamples + 1 {
		fit(lullMin, delay)
	}
	fit(lullMin, 2*delay)
	if next := w.Limit(); next > limit*5/4 {
		t.Errorf("the window has grown from %d to %d bytes", limit, next)
	}
}

// Other traffic, such as some that fills the way back, adds a queue that no smaller window shortens.
func TestWindowRecoversFromAForeignQueue(t *testing.T) {
	t.Parallel()
	const rate, delay = 12.5e6, 50 * time.Millisecond
	for _, foreign := range []time.Duration{110 * time.Millisecond, 300 * time.Millisecond} {
		w, began := NewWindow(), time.Unix(6e8, 0) // a whole minute
		var carried float64
		for busy := time.Duration(0); busy < 20*time.Second; {
			inFlight, trip := float64(w.Left()), delay
			if busy > 10*time.Second {
				trip += foreign
			}
			trip = max(trip, time.Duration(inFlight/rate*float64(time.Second)))
			busy += trip
			carried = inFlight / trip.Seconds()
			w.recordFrame(0, true, true)
			w.Fit(Sample{At: began.Add(busy), Trip: trip, Bytes: int64(inFlight), Over: trip})
		}
		if carried < 0.9*rate {
			t.Errorf("behind a queue of %s, the link carries %.0f bytes per second", foreign, carried)
		}
	}
}
