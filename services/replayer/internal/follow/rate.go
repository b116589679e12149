package follow

import (
	"context"
	"time"

	limiter "golang.org/x/time/rate"

	"tidemark/internal/base/wait"
)

const (
	// RateBurst is the burst size in bytes. No object part and no journal message is larger.
	RateBurst = 1 << 20
	// SlowRate is the limit, in bytes per second, below which objects are copied one at a time.
	SlowRate = 8 << 20
	// rateStep limits each sleep, so that a new rate takes effect soon.
	rateStep = 100 * time.Millisecond
)

// RateLimiter is a token bucket for the bytes per second that one directory receives, objects and journal together. The
// rate may change at any time.
type RateLimiter struct{ bucket *limiter.Limiter }

func NewRateLimiter(perSecond uint64) *RateLimiter {
	r := &RateLimiter{limiter.NewLimiter(limiter.Inf, RateBurst)}
	r.Set(perSecond)
	return r
}

// Set changes the rate. Zero means no limit.
func (r *RateLimiter) Set(perSecond uint64) {
	if perSecond == 0 {
		r.bucket.SetLimit(limiter.Inf)
		return
	}
	r.bucket.SetLimit(limiter.Limit(perSecond))
}

// Limit returns the current rate in bytes per second.
func (r *RateLimiter) Limit() float64 { return float64(r.bucket.Limit()) }

// slow reports whether objects should be copied one at a time. Several at once would each take so long that a cut link
// wastes much work.
func (r *RateLimiter) slow() bool { return r != nil && r.bucket.Limit() < SlowRate }

// bufferBytes returns how many bytes of a journal feed may be buffered, so that a burst does not exceed the rate for
// long.
func (r *RateLimiter) bufferBytes() int {
	if r == nil || r.bucket.Limit() > SlowRate {
		return 2 * SlowRate
	}
	return int(r.bucket.Limit() / 2)
}

// limited reports whether a limit is set.
func (r *RateLimiter) limited() bool { return r != nil && r.bucket.Limit() != limiter.Inf }

// take waits until n more bytes are allowed.
func (r *RateLimiter) take(ctx context.Context, n int) error {
	if r == nil {
		return ctx.Err()
	}
	n = min(n, RateBurst)
	for !r.bucket.AllowN(time.Now(), n) {
		missing := float64(n) - r.bucket.Tokens()
		delay := time.Duration(missing / float64(r.bucket.Limit()) * float64(time.Second))
		wait.Sleep(ctx, min(max(delay, time.Millisecond), rateStep))
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	return ctx.Err()
}
