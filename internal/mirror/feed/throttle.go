package feed

import (
	"context"
	"math"
	"time"
)

// throttle is the state of one sending process (a source) under the peer's bandwidth cap. Frames are delivered as they
// arrive, but are acknowledged only when the cap's rate limiter, the lane, has allowed their bytes. So the source
// slows down, and traffic below the cap is not delayed.
type throttle struct {
	pending int64 // bytes that were received, and that the lane has yet to allow
	paying  bool  // [Client.pay] runs
	// waited is set if the last frame had to wait at the source, and waitedAt is when such a frame last arrived.
	waited   bool
	waitedAt time.Time
	// headsAt is the arrival time of the last frame that is known to have brought all heads that the source had queued.
	headsAt time.Time
}

// cappedWindow returns how many bytes of feeds must be in flight to use all the bandwidth that the peer's cap allows.
// Without a cap it returns math.MaxInt64, so that it limits nothing.
func (c *Client) cappedWindow() int64 {
	rate := c.lane.Rate()
	if rate == 0 {
		return math.MaxInt64
	}
	seconds := 0.25 + 1.5*c.window.Trip().Seconds() // keep this many seconds of traffic in flight
	return int64(min(max(rate*seconds, windowMin), windowMax))
}

// cappedWindowOf returns how many bytes the sending process src may have in flight under the peer's bandwidth cap, or
// math.MaxInt64 if there is no cap. A process gets its share of the total. The caller holds c.mu.
func (c *Client) cappedWindowOf(src *sourceState) int64 {
	window := c.cappedWindow()
	if window == math.MaxInt64 {
		return window
	}
	return c.shareOf(src, window)
}

// charge counts a received frame of n bytes against the peer's bandwidth cap. The bytes stay unacknowledged, in
// src.pending, until the goroutine of [Client.pay] finds that the cap allows them. That slows the sending process src
// down. The caller holds c.mu.
func (c *Client) charge(src *sourceState, n int) {
	if c.lane.Rate() == 0 {
		src.pending = 0
		return
	}
	// Bound the pending bytes. Far more may have been in flight when the cap was set or lowered, and to wait until the cap
	// allows all of that would stop the feeds for a long time.
	src.pending = min(src.pending+int64(n), 2*c.cappedWindow())
	if !src.paying {
		src.paying = true
		go c.pay(src)
	}
}

// pay enforces the peer's bandwidth cap on the sending process src. Step by step, it waits until the cap allows some of
// the bytes that were received from src, and then acknowledges them, so that src may send more. It returns when no
// bytes are pending, or when src has been dropped.
//
// A step is large enough for several frames, because a source sends all its queued heads only after a frame that did
// not have to wait. The sources take their steps in turn, so the sizes of their steps decide how the bandwidth is
// divided.
func (c *Client) pay(src *sourceState) {
	for more := true; more; {
		c.mu.Lock()
		n := min(src.pending, max(c.cappedWindowOf(src)/3, 2*frameMin))
		c.mu.Unlock()
		_ = c.lane.Take(context.Background(), n) // fails only with its context
		c.mu.Lock()
		src.pending = max(src.pending-n, 0)
		alive := c.sources[src.pace] == src
		more = alive && src.pending > 0
		src.paying = more
		c.mu.Unlock()
		if alive {
			c.sendPace(src, nil)
		}
	}
}

// taken returns the total of received bytes to acknowledge to a sending process, which may then send window bytes
// beyond that total. Bytes that the bandwidth cap has not allowed yet are normally left out. urgent means that this has
// kept the process silent for half a heartbeat interval. The total is then raised just enough for one more frame, so
// that the silent process is not taken for lost.
func (s *sourceState) taken(window int64) (bytes int64, urgent bool) {
	bytes = s.received - s.pending
	urgent = s.pending > 0 && time.Since(s.lastSeen) > heartbeatInterval/2
	if urgent {
		bytes = max(bytes, s.received-window+1)
	}
	return bytes, urgent
}

// dateHeads is called for each frame from a sending process (the source). It updates s.headsAt, the time up to which
// the source's heads are known to have arrived. A head says how far a journal reaches. A source holds heads back if its
// previous frame had to wait for flow control, or if the frame is full. So after the first frame, only a frame for which
// neither is true advances headsAt. waited says that this frame had to wait, and roomLeft that heads have not filled it.
func (s *sourceState) dateHeads(waited, roomLeft bool) {
	hasAllHeads := roomLeft && !s.waited // the frame has all heads that were queued when the source built it
	if hasAllHeads || s.headsAt.IsZero() {
		s.headsAt = s.lastSeen
	}
	s.waited = waited
	if s.waited {
		s.waitedAt = s.lastSeen
	}
}

// Throttled reports whether the feed's source has more to send than the cap allows.
func (f *Feed) Throttled() bool { return f.client.lane.Rate() > 0 && f.sourceWaits() }

// sourceWaits reports whether the feed's source has more to send than the cap or the link allows.
func (f *Feed) sourceWaits() bool {
	f.client.mu.Lock()
	defer f.client.mu.Unlock()
	return f.source != nil && time.Since(f.source.waitedAt) < sourceTimeout
}

// MayWaitForOthers reports whether a silence of this feed may just mean that other feeds from the same source have
// their turn. Such a wait can be long if the source has more to send than it may, and either the peer has a bandwidth
// cap, or more feeds have data waiting than the source can read at a time.
func (f *Feed) MayWaitForOthers() bool {
	if !f.sourceWaits() {
		return false
	}
	f.client.mu.Lock()
	defer f.client.mu.Unlock()
	return f.client.lane.Rate() > 0 || f.source.crowded
}

// CapHoldsBack reports whether the peer's bandwidth cap explains why the given number of bytes of the feed's journal
// have not arrived. That is so if the source has more to send than the cap allows, and those bytes need more than a
// second at this feed's share of the cap.
func (f *Feed) CapHoldsBack(bytes uint64) bool {
	return f.Throttled() && f.exceedsShare(bytes, f.client.lane.Rate())
}

// LinkHoldsBack reports whether a saturated link without a bandwidth cap explains why the given number of bytes of the
// feed's journal have not arrived. That is so if those bytes need more than a second at this feed's share of the link.
func (f *Feed) LinkHoldsBack(bytes uint64) bool {
	return f.client.lane.Rate() == 0 && f.sourceWaits() && f.exceedsShare(bytes, f.client.window.Rate())
}

// exceedsShare reports whether the given bytes need more than a second at this feed's share of rate. rate is
// in bytes per second, and is divided evenly among the feeds that have data waiting. A rate of zero is unknown, and is
// never exceeded.
func (f *Feed) exceedsShare(bytes uint64, rate float64) bool {
	f.client.mu.Lock()
	defer f.client.mu.Unlock()
	// With nil, queuedBeside counts the waiting feeds of all sources.
	share := rate / float64(max(f.client.queuedBeside(nil), 1))
	return share > 0 && float64(bytes) > share
}

// heldSince returns since when the source may have held back a head that is arriving now. A head says how far the
// journal reaches, and a source delays heads while it has more to send than it may. The result is zero if the source is
// not in that state.
func (f *Feed) heldSince() time.Time {
	if !f.sourceWaits() {
		return time.Time{}
	}
	return f.LastSeen().Add(-f.headDelay())
}

// headDelay returns for how long, before the last frame arrived, the source may have been holding back a head, which
// says how far a journal reaches. A source delays heads while it has more to send than it may. The result is zero if
// that has never happened.
func (f *Feed) headDelay() time.Duration {
	f.client.mu.Lock()
	defer f.client.mu.Unlock()
	if f.source == nil || f.source.waitedAt.IsZero() {
		return 0
	}
	return f.source.lastSeen.Sub(f.source.headsAt)
}
