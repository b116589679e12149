package writer

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/internal/job"
)

func TestBackgroundWorkYieldsOnlyWhileGuestsWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const step = 10 * time.Millisecond
		var load job.Load
		var b background
		fill := func(steps int, guests bool) time.Duration {
			began := time.Now()
			for range 4 * steps {
				if guests {
					load.GuestWrote(time.Now())
				}
				b.yield(t.Context(), &load, stepBytes/4, func(context.Context) error { time.Sleep(step); return nil })
			}
			return time.Since(began)
		}
		if took := fill(100, false); took != 0 {
			t.Errorf("at an idle node it waited %s", took)
		}
		if took := fill(101, true); took != 100*(1+pauseFactor)*step {
			t.Errorf("beside guests it waited %s", took)
		}
		if took := fill(100, false); took != 250*time.Millisecond {
			t.Errorf("after the guests it waited %s", took)
		}
	})
}

func TestBackgroundChangesShareADeadline(t *testing.T) {
	var b background
	began := time.Now()
	refusedAt := func(second, want time.Duration) {
		t.Helper()
		if got := b.refused(began.Add(second*time.Second), 10*time.Second); got != want*time.Second {
			t.Errorf("at second %d the shortage has lasted %s", second, got)
		}
	}
	refusedAt(0, 0)
	refusedAt(9, 9)
	refusedAt(11, 11)
	refusedAt(60, 0) // another job
	b.admitted()
	refusedAt(61, 0)
}
