package bandwidth

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/internal/base/wait"
)

// step limits each sleep, so that a new rate applies soon and the measured use is even. A lane saves up for two steps.
const step = 50 * time.Millisecond

// Lane is a token bucket for one kind of traffic from one peer. A nil lane has no limit.
type Lane struct {
	turn chan struct{} // held by the caller that is served; the others wait in order

	mu       sync.Mutex
	rate     float64 // bytes per second; zero: no limit
	tokens   float64
	filledAt time.Time
	credit   float64 // drawn from the tokens, and not yet taken by a caller
	drawn    float64 // since the last call of measure

	queued atomic.Int64 // see SetQueued
}

// NewLane returns a lane with a rate.
func NewLane(rate float64) *Lane { return &Lane{turn: make(chan struct{}, 1), rate: rate} }

// Rate returns the bytes per second that the lane allows now, or zero if it has no limit.
func (l *Lane) Rate() float64 {
	if l == nil {
		return 0
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.rate
}

func (l *Lane) setRate(rate float64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.rate = rate
}

// SetQueued records how many feeds wait for the lane. The nodes of a site divide the cap in proportion to that.
func (l *Lane) SetQueued(feeds int) {
	if l != nil {
		l.queued.Store(int64(feeds))
	}
}

// Take waits until n more bytes are allowed.
func (l *Lane) Take(ctx context.Context, n int64) error {
	if l.Rate() == 0 {
		return ctx.Err()
	}
	select {
	case l.turn <- struct{}{}:
		defer func() { <-l.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	for {
		if pause := l.draw(float64(n)); pause == 0 || !wait.Sleep(ctx, pause) {
			return ctx.Err()
		}
	}
}

// draw tries to take n bytes from the lane's token bucket. It returns zero if it has taken them, or if the lane has no
// limit. Otherwise it returns how long to sleep before the next call. The tokens that it has collected so far stay in
// l.credit for that call.
func (l *Lane) draw(n float64) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.rate == 0 {
		return 0
	}

	now := time.Now()
	refill := l.rate * now.Sub(l.filledAt).Seconds()
	tokensMax := l.rate * 2 * step.Seconds()
	l.tokens = min(l.tokens+refill, tokensMax)
	l.filledAt = now

	// The tokens move to the credit until that covers n, so n may be larger than the bucket.
	got := min(l.tokens, max(n-l.credit, 0))
	l.tokens -= got
	l.credit += got
	l.drawn += got
	if missing := n - l.credit; missing >= 1 {
		untilCovered := time.Duration(missing / l.rate * float64(time.Second))
		return min(untilCovered+time.Millisecond, step)
	}
	l.credit -= n
	return 0
}

// Refund corrects an earlier [Lane.Take] whose amount was an estimate. n is the number of bytes that were taken but
// have not arrived. It is negative if more bytes have arrived than were taken.
func (l *Lane) Refund(n int64) {
	if l.Rate() == 0 {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	// The credit is limited to one second at the present rate. The rate may have been far higher at the Take, and a full
	// refund would then allow a long burst.
	l.credit = min(l.credit+float64(n), l.rate)
}

// measure returns a moving average of the lane's use, in bytes per second, and begins a new measurement. It must be
// called once in each interval; before is its previous result.
func (l *Lane) measure(before float64) float64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	rate := l.drawn / interval.Seconds()
	l.drawn = 0
	return before + (rate-before)/3
}
