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
	case <-time.After(sitetest.WaitTimeout):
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

func TestMeterTellsRateAndTimeLeft(t *testing.T) {
	start := time.Unix(1000, 0)
	at := func(s float64) time.Time { return start.Add(time.Duration(s * float64(time.Second))) }
	near := func(what string, got, want float64) {
		t.Helper()
		if math.Abs(got-want) > want/10+1e-9 {
			t.Errorf("%s is %g, want %g", what, got, want)
		}
	}
	m := newMeter(3, 100, 100<<20, start)
	for i := range 100 { // ten seconds at 1 MiB/s
		m.add(0, 1<<20/10, at(float64(i+1)/10))
	}
	m.add(10, 0, at(10))
	p := m.progress(at(10))
	if p.Objects != 13 || p.ObjectsTotal != 103 || p.BytesTotal != 100<<20 {
		t.Errorf("%+v", *p)
	}
	near("rate", p.Rate, 1<<20)
	near("seconds left", p.SecondsLeft, 90)
	for i := range 60 { // six seconds at 4 MiB/s: the former rate is forgotten
		m.add(0, 4<<20/10, at(10+float64(i+1)/10))
	}
	near("rate", m.progress(at(16)).Rate, 4<<20)
	if got := m.progress(at(60)).Rate; got > 1<<20/10 {
		t.Errorf("nothing came for 44 s, and the rate is %g", got)
	}
	if got := m.progress(at(60 + 3600)); got.Rate > 0.01*(1<<20) {
		t.Errorf("nothing came for an hour, and the rate is %g", got.Rate)
	}
	if (*Meter)(nil).progress(start) != nil {
		t.Error("nothing is copied, and there is progress")
	}
}
