package job

import (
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
