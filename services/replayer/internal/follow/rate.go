package follow

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	limiter "golang.org/x/time/rate"

	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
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
type RateLimiter struct {
	bucket   *limiter.Limiter
	waitedAt atomic.Pointer[time.Time] // when it last held bytes back
}

// NewRateLimiter returns a limiter with the given rate. Zero means no limit.
func NewRateLimiter(perSecond uint64) *RateLimiter {
	r := &RateLimiter{bucket: limiter.NewLimiter(limiter.Inf, RateBurst)}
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

// holdsBack reports whether bytes have just waited for the limit.
func (r *RateLimiter) holdsBack() bool {
	if !r.limited() {
		return false
	}
	at := r.waitedAt.Load()
	return at != nil && time.Since(*at) < meterWindow
}

// take waits until n more bytes are allowed.
func (r *RateLimiter) take(ctx context.Context, n int) error {
	if r == nil {
		return ctx.Err()
	}
	// The bucket holds at most RateBurst tokens, so a larger amount would never be allowed.
	n = min(n, RateBurst)
	for !r.bucket.AllowN(time.Now(), n) {
		r.waitedAt.Store(new(time.Now()))
		missing := float64(n) - r.bucket.Tokens()
		delay := time.Duration(missing / float64(r.bucket.Limit()) * float64(time.Second))
		wait.Sleep(ctx, min(max(delay, time.Millisecond), rateStep))
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	return ctx.Err()
}

const (
	// meterWindow is the period over which a rate is averaged, and meterStep the least time between two samples.
	meterWindow = 5 * time.Second
	meterStep   = 250 * time.Millisecond
)

// Meter measures the progress and the rate of a transfer.
type Meter struct {
	mu      sync.Mutex
	counted rpc.Progress // without the fields that progress computes
	// samples cover the last meterWindow, oldest first.
	samples []meterSample
	// done and size are the job's finished and total bytes. They include data that needs no transfer.
	done, size uint64
}

// meterSample is the number of bytes copied up to a time.
type meterSample struct {
	at    time.Time
	bytes uint64
}

// newMeter returns a meter for a transfer of that many objects and bytes. done is the number of additional objects that
// were copied earlier.
func newMeter(done, objects, bytes uint64, now time.Time) *Meter {
	return &Meter{
		counted: rpc.Progress{Objects: done, ObjectsTotal: done + objects, BytesTotal: bytes},
		samples: []meterSample{{now, 0}},
	}
}

// NewJobMeter returns a meter that tracks only how much of a job of size bytes is done.
func NewJobMeter(size uint64) *Meter { return &Meter{size: size} }

// add counts copied objects and bytes, and keeps samples of the total from which the current rate is computed. Calls in
// quick succession share one sample, and samples from before the averaging window are dropped.
func (m *Meter) add(objects, bytes uint64, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.counted.Objects += objects
	m.counted.Bytes += bytes
	last := &m.samples[len(m.samples)-1]
	if len(m.samples) > 1 && now.Sub(last.at) < meterStep {
		last.bytes = m.counted.Bytes
		return
	}
	m.samples = append(m.samples, meterSample{now, m.counted.Bytes})
	for len(m.samples) > 2 && now.Sub(m.samples[1].at) > meterWindow {
		m.samples = m.samples[1:]
	}
}

// AddDone counts bytes of the job as done.
func (m *Meter) AddDone(bytes uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.done += bytes
}

// Extent returns how many bytes of the job are done, and its size. Both are zero for a nil meter.
func (m *Meter) Extent() (done, size uint64) {
	if m == nil {
		return 0, 0
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.done, m.size
}

// progress returns the progress of the transfer, or nil for a nil meter. Idle time lowers the rate.
func (m *Meter) progress(now time.Time) *rpc.Progress {
	if m == nil {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.counted
	// The rate is measured from the newest sample that is older than meterWindow, or else from the oldest one.
	first := m.samples[0]
	for _, r := range m.samples[1:] {
		if now.Sub(r.at) > meterWindow {
			first = r
		}
	}
	if passed := now.Sub(first.at).Seconds(); passed > 0 {
		p.Rate = float64(p.Bytes-first.bytes) / passed
	}
	if p.Rate > 0 && p.BytesTotal > p.Bytes {
		p.SecondsLeft = float64(p.BytesTotal-p.Bytes) / p.Rate
	}
	return &p
}

// catchUpBytesMin is the backlog below which no rate is reported, because the copy catches up almost at once.
const catchUpBytesMin = 1 << 20

// catchUp measures how fast a copy works off its backlog.
type catchUp struct {
	meter *Meter // nil while the backlog is small
	last  uint64 // total bytes received at the last sample
}

// sample updates the measurement of how fast the copy catches up. received is the total of bytes received so far, and
// backlog is the bytes that are not applied yet. The rate is measured only while the backlog is large.
func (c *catchUp) sample(received, backlog uint64, now time.Time) {
	switch {
	case backlog < catchUpBytesMin:
		c.meter = nil
	case c.meter == nil:
		c.meter = newMeter(0, 0, 0, now)
	default:
		c.meter.add(0, received-min(c.last, received), now)
	}
	c.last = received
}

// annotate adds the catch-up rate and the estimated remaining time to l.
func (c *catchUp) annotate(l api.Lag, now time.Time) api.Lag {
	if c.meter == nil || l.Bytes < catchUpBytesMin {
		return l
	}
	l.Rate = c.meter.progress(now).Rate
	if l.Rate > 0 {
		l.Left = float64(l.Bytes) / l.Rate
	}
	return l
}
