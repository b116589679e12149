package backup

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestMeterKeepsItsRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		busy := false
		m := &meter{bandwidth: 1 << 20, busy: func() bool { return busy }}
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
		m.change(func() { m.paused = true })
		time.AfterFunc(24*time.Hour, func() { m.change(func() { m.paused = false }) })
		if took := admit(8, 2<<20); took != 24*time.Hour+14*time.Second {
			t.Errorf("with a pause, which must not allow a burst, they took %s", took)
		}
		time.AfterFunc(time.Second, func() { m.change(func() { m.bandwidth = 0 }) })
		if took := admit(8, 2<<20); took != time.Second {
			t.Errorf("with a limit that was lifted they took %s", took)
		}
		busy = true
		if took := admit(runtime.GOMAXPROCS(0), yieldBandwidth).Round(time.Millisecond); took != time.Second {
			t.Errorf("a second's worth at a busy node took %s", took)
		}
	})
}
