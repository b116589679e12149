package wait

import (
	"math/rand/v2"
	"time"
)

// Backoff is a delay that doubles with each use, from First up to Max.
type Backoff struct {
	First, Max time.Duration
	doublings  int
}

// Next returns the delay before the next attempt, and doubles the one after it.
func (b *Backoff) Next() time.Duration {
	b.doublings++
	return Delay(b.First, b.Max, b.doublings-1)
}

// Reset makes the next delay First again.
func (b *Backoff) Reset() { b.doublings = 0 }

// Delay returns first doubled n times, but at most limit. It is for callers that count their attempts themselves.
func Delay(first, limit time.Duration, n int) time.Duration {
	n = max(n, 0)
	if first > limit>>n { // compared this way round, the shift cannot overflow
		return limit
	}
	return first << n
}

// Jitter returns a random duration between d/2 and d, so that goroutines that failed together do not retry together.
func Jitter(d time.Duration) time.Duration { return d/2 + rand.N(d/2+1) }
