package feed

import (
	"context"
	"math"
	"time"

	"tidemark/events"
)

// throttle is a source's state under a cap. Frames are delivered as they arrive, but acknowledged only when the lane has
// allowed their bytes. So a source of any release slows down, and traffic below the cap is not delayed.
type throttle struct {
	pending int64 // bytes that were received, and that the lane has yet to allow
	paying  bool  // [Client.pay] runs
	// waited is set if the last frame had to wait at the source, and waitedAt is when such a frame last arrived.
	waited   bool
	waitedAt time.Time
	// headsAt is the arrival of the last frame before which the source had queued no head that is still missing.
	headsAt time.Time
}

// cappedWindow returns the bytes in flight that keep the lane busy.
func (c *Client) cappedWindow() int64 {
	rate := c.lane.Rate()
	if rate == 0 {
		return math.MaxInt64
	}
	seconds := 0.25 + 1.5*c.window.Trip().Seconds() // of the lane's traffic
	return int64(min(max(rate*seconds, windowMin), windowMax))
}

// cappedWindowOf returns a source's part of [Client.cappedWindow]. A source that sends whole messages in turn gets all of
// it. It is called under the lock.
func (c *Client) cappedWindowOf(src *sourceState) int64 {
	window := c.cappedWindow()
	if !src.shared || window == math.MaxInt64 {
		return window
	}
	return c.shareOf(src, window)
}

// charge counts a frame of n bytes against the cap. It is called under the lock.
func (c *Client) charge(src *sourceState, n int) {
	if c.lane.Rate() == 0 {
		src.pending = 0
		return
	}
	// More was granted before the cap was set or lowered. To pay for that would stop all feeds for long.
	src.pending = min(src.pending+int64(n), 2*c.cappedWindow())
	if !src.paying {
		src.paying = true
		go c.pay(src)
	}
}

// pay acknowledges a source's bytes as the lane allows them, until none are pending. Each step lets several frames pass,
// because a source sends all its heads only after a frame that has not waited. Sources take their steps in turn, so the
// sizes of the steps divide the lane.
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

// taken returns how many bytes to acknowledge along with a window. urgent means that the cap keeps the source quiet: it
// then gets one frame in advance, so that it does not count as lost.
func (s *sourceState) taken(window int64) (bytes int64, urgent bool) {
	bytes = s.received - s.pending
	urgent = s.pending > 0 && time.Since(s.lastSeen) > heartbeatInterval/2
	if urgent {
		bytes = max(bytes, s.received-window+1)
	}
	return bytes, urgent
}

// dateHeads updates headsAt and waitedAt for a delivered frame. before is the arrival of the previous frame, and roomLeft
// means that heads have not filled this one. See [sender.appendControl] for the heads that a source holds back.
func (s *sourceState) dateHeads(frame events.FeedFrame, before time.Time, roomLeft bool) {
	hasAllHeads := roomLeft && !s.waited // of those that were queued when the source gathered the frame
	switch {
	case before.IsZero(), hasAllHeads && (frame.Shared || !frame.Waited):
		s.headsAt = s.lastSeen
	case hasAllHeads: // up to release 0.5.0, a source gathers a frame before it waits
		s.headsAt = before
	}
	s.waited = frame.Waited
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

// MayWaitForOthers reports whether the feed can be silent only because other feeds have their turn. That lasts long under
// a low cap, and if more feeds have a backlog than their source has readers.
func (f *Feed) MayWaitForOthers() bool {
	if !f.sourceWaits() {
		return false
	}
	f.client.mu.Lock()
	defer f.client.mu.Unlock()
	return f.client.lane.Rate() > 0 || f.source.crowded
}

// CapHoldsBack reports whether the cap delays so many bytes of the feed's journal for long. At a source that does not share
// by bytes, even a few wait for the other feeds' messages.
func (f *Feed) CapHoldsBack(bytes uint64) bool {
	shared, exceeds := f.exceedsShare(bytes, f.client.lane.Rate())
	return f.Throttled() && (!shared || exceeds)
}

// LinkHoldsBack is CapHoldsBack for a full link without a cap. It is false at a source that does not share by bytes.
func (f *Feed) LinkHoldsBack(bytes uint64) bool {
	shared, exceeds := f.exceedsShare(bytes, f.client.window.Rate())
	return f.client.lane.Rate() == 0 && f.sourceWaits() && shared && exceeds
}

// exceedsShare reports whether the source shares by bytes, and whether bytes exceed a second of the feed's share of a rate.
// A rate of zero is unknown.
func (f *Feed) exceedsShare(bytes uint64, rate float64) (shared, exceeds bool) {
	f.client.mu.Lock()
	defer f.client.mu.Unlock()
	share := rate / float64(max(f.client.queuedBeside(nil), 1))
	shared = f.source != nil && f.source.shared
	exceeds = share > 0 && float64(bytes) > share
	return shared, exceeds
}

// heldSince returns [Head.HeldSince] for a head that is being delivered.
func (f *Feed) heldSince() time.Time {
	if !f.sourceWaits() {
		return time.Time{}
	}
	return f.LastSeen().Add(-f.headDelay())
}

// headDelay returns for how long before the last frame a busy source may have held back a head.
func (f *Feed) headDelay() time.Duration {
	f.client.mu.Lock()
	defer f.client.mu.Unlock()
	if f.source == nil || f.source.waitedAt.IsZero() {
		return 0
	}
	return f.source.lastSeen.Sub(f.source.headsAt)
}
