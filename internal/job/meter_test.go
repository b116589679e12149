package job

import (
	"context"
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/internal/base/wait"
)

func TestMeterKeepsItsRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		busy := false
		var limit atomic.Pointer[Limit]
		var changed wait.Signal
		set := func(l Limit) { limit.Store(&l); changed.Notify() }
		set(Limit{Bandwidth: 1 << 20})
		m := NewMeter(Rule{Busy: func() bool { return busy }, BusyBandwidth: 64 << 20, Credit: TimerSlack}, func() (Limit, <-chan struct{}, error) {
			watch := changed.Watch()
			return *limit.Load(), watch, nil
		})
		admit := func(chunks int, bytes uint64) time.Duration {
			began := time.Now()
			var all sync.WaitGroup
			for range chunks {
				all.Go(func() { m.Admit(t.Context(), bytes) })
			}
			all.Wait()
			return time.Since(began)
		}
		if took := admit(8, 2<<20); took != 16*time.Second {
			t.Errorf("16 MiB took %s", took)
		}
		set(Limit{Paused: true})
		time.AfterFunc(24*time.Hour, func() { set(Limit{Bandwidth: 1 << 20}) })
		if took := admit(8, 2<<20); took != 24*time.Hour+16*time.Second {
			t.Errorf("with a pause, which must not allow a burst, they took %s", took)
		}
		time.AfterFunc(time.Second, func() { set(Limit{}) })
		if took := admit(8, 2<<20); took != time.Second {
			t.Errorf("with a limit that was lifted they took %s", took)
		}
		busy = true
		if took := admit(2, 32<<20).Round(time.Millisecond); took != time.Second {
			t.Errorf("a second's worth at a busy node took %s", took)
		}
		set(Limit{Bandwidth: 1 << 20})
		if took := admit(1, 2<<20); took != 2*time.Second {
			t.Errorf("with a lower limit at a busy node, 2 MiB took %s", took)
		}
	})
}

func TestMeterYieldsAfterAStep(t *testing.T) {
	const ms, yieldMax = time.Millisecond, 2 * time.Second
	for _, c := range []struct {
		work      time.Duration
		bandwidth uint64
		busy      bool
		want      time.Duration
	}{
		{10 * ms, 0, false, 10 * ms},
		{10 * ms, 0, true, 50 * ms},
		{10 * ms, 10 << 20, true, 100 * ms},
		{10 * ms, 1 << 30, false, 10 * ms},
		{time.Hour, 0, true, time.Hour + yieldMax},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := NewMeter(Rule{Busy: func() bool { return c.busy }, PauseFactor: 4, PauseMax: yieldMax}, Fixed(c.bandwidth))
			began := time.Now()
			m.Admit(t.Context(), 0)
			<-time.After(c.work)
			yields := m.Yield(c.work)
			m.Admit(t.Context(), 1<<20)
			m.Admit(t.Context(), 0) // a step has only one pause
			if got := time.Since(began).Round(time.Microsecond); got != c.want || yields != c.busy {
				t.Errorf("%+v: %s, %t", c, got, yields)
			}
		})
	}
}

// Scenario 22.
func TestMeterWaitsForItsBacklog(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	m := NewMeter(Rule{Credit: time.Second}, nil)
	now := time.Unix(1, 0)
	for _, c := range []struct {
		what      string
		passed    time.Duration
		bytes     float64
		bandwidth uint64
		want      time.Duration
	}{
		{"there is no first burst", 0, 512, 1024, 500 * ms},
		{"time pays", 250 * ms, 0, 1024, 250 * ms},
		{"a lower limit counts at once", 0, 0, 512, 500 * ms},
		{"and so does a higher one", 0, 0, 2048, 125 * ms},
		{"it is paid", 125 * ms, 0, 2048, 0},
		{"an idle hour saves a second", time.Hour, 0, 1024, 0},
		{"which is spent", 0, 1024, 1024, 0},
		{"and no more", 0, 256, 1024, 250 * ms},
		{"a long wait is taken by the second", 0, 1 << 50, 1, time.Second},
		{"no limit forgives all", 0, 0, 0, 0},
		{"and saves nothing", time.Hour, 0, 0, 0},
		{"for the next one", 0, 512, 1024, 500 * ms},
		{"the largest limit is none", 0, 1 << 20, math.MaxUint64, 0},
	} {
		now, m.backlog = now.Add(c.passed), m.backlog+c.bytes
		if got := max(m.account(Limit{Bandwidth: c.bandwidth}, uint64(c.bytes), now), 0); got != c.want {
			t.Errorf("%s: it waits %v, want %v", c.what, got, c.want)
		}
	}
}

func TestMeterKeepsToItsBandwidth(t *testing.T) {
	t.Parallel()
	const bandwidth, step, steps = 3_000_000, 4 << 20, 1000
	m := NewMeter(Rule{Credit: time.Second}, nil)
	began := time.Unix(1, 0)
	now := began
	for range steps {
		m.backlog += step
		for wait := m.account(Limit{Bandwidth: bandwidth}, step, now); wait > 0; wait = m.account(Limit{Bandwidth: bandwidth}, step, now) {
			now = now.Add(wait + time.Millisecond) // timers are late
		}
		now = now.Add(100 * time.Millisecond) // and a step takes time
	}
	if rate := step * steps / now.Sub(began).Seconds(); rate > bandwidth || rate < bandwidth*0.999 {
		t.Errorf("%.0f bytes a second", rate)
	}
}

func TestMeterStopsWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		changed, obsolete := make(chan struct{}), errors.New("obsolete")
		m := NewMeter(Rule{}, func() (Limit, <-chan struct{}, error) {
			if wait.Fired(changed) {
				return Limit{}, nil, obsolete
			}
			return Limit{Paused: true}, changed, nil
		})
		first := make(chan error)
		go func() { first <- m.Admit(t.Context(), 0) }()
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := m.Admit(ctx, 1); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("behind another caller: %v", err)
		}
		close(changed)
		if err := <-first; !errors.Is(err, obsolete) {
			t.Errorf("after the limit has failed: %v", err)
		}
	})
}

func TestMeterChargesWhatWasMoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, began := NewMeter(Rule{}, Fixed(1024)), time.Now()
		m.Expect(1024)
		m.Admit(t.Context(), 1024)
		m.Done(4096)
		m.Correct(1024, 4096)
		m.Admit(t.Context(), 0)
		if done, left := m.Progress(); done != 4096 || left != 0 || time.Since(began) != 4*time.Second {
			t.Errorf("%d done and %d left after %s", done, left, time.Since(began))
		}
	})
}

func TestMeterMakesUpForALateStep(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct{ credit, stall, want time.Duration }{
		{TimerSlack, 1900 * ms, 100 * ms},
		{TimerSlack, time.Hour, time.Second - TimerSlack}, // an idle time allows no burst
		{0, 1900 * ms, time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := NewMeter(Rule{Credit: c.credit}, Fixed(1000))
			m.Admit(t.Context(), 1000)
			resumed := <-time.After(c.stall)
			m.Admit(t.Context(), 1000)
			m.Admit(t.Context(), 1000)
			if got := time.Since(resumed).Round(ms); got != c.want {
				t.Errorf("%+v: two steps took %s", c, got)
			}
		})
	}
}
