package follow

import (
	"context"
	"errors"
	"math"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/internal/harness/sitetest"
)

// What passes in a time is the rate times that time and one burst, and a new rate holds from
// the moment when it is set.
func TestRateIsExact(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		r, passed := NewRateLimiter(2<<20), atomic.Int64{}
		go func() {
			for r.take(ctx, 64<<10) == nil {
				passed.Add(64 << 10)
			}
		}()
		passes := func(during time.Duration) float64 {
			before := passed.Load()
			time.Sleep(during)
			synctest.Wait()
			return float64(passed.Load()-before) / during.Seconds()
		}
		passes(10 * time.Second) // with the burst
		for _, perSecond := range []uint64{2 << 20, 5 << 20, 100 << 10, 1 << 20} {
			r.Set(perSecond)
			passes(rateStep)
			if got := passes(10 * time.Second); math.Abs(got-float64(perSecond)) > 0.05*float64(perSecond) {
				t.Errorf("%.0f bytes per second pass, %d are allowed", got, perSecond)
			}
		}
	})
}

func TestRateChangeEndsAWait(t *testing.T) {
	r := NewRateLimiter(1)
	if err := r.take(t.Context(), RateBurst); err != nil { // the burst
		t.Fatal(err)
	}
	took := make(chan error, 1)
	go func() { took <- r.take(t.Context(), 1<<20) }()
	r.Set(1 << 30)
	select {
	case err := <-took:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(sitetest.Patience):
		t.Error("who waits at the old rate waits on")
	}
	r.Set(1)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := r.take(ctx, 1<<20); !errors.Is(err, context.Canceled) {
		t.Errorf("ended: %v", err)
	}
	if err := (*RateLimiter)(nil).take(t.Context(), 1); err != nil {
		t.Error(err)
	}
}
