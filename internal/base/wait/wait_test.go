package wait

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// TestTogether: waits that begin at different moments end at the same one, none too early.
func TestTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begun := time.Now()
		ends := map[time.Time]bool{}
		for range 10 {
			time.Sleep(7 * time.Millisecond)
			wait := Until(2 * time.Second)
			if wait < 2*time.Second || wait >= 2*time.Second+slotInterval {
				t.Errorf("it waits for %s", wait)
			}
			ends[time.Now().Add(wait)] = true
		}
		if len(ends) != 1 {
			t.Errorf("after %s: they end at %v", time.Since(begun), ends)
		}
	})
}

func TestSleepEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begun := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		if slept := Sleep(ctx, 2*time.Second); !slept || time.Since(begun) != 2*time.Second {
			t.Errorf("within the deadline: %v after %s", slept, time.Since(begun))
		}
		if slept := Sleep(ctx, 2*time.Second); slept || time.Since(begun) != 3*time.Second {
			t.Errorf("past the deadline: %v after %s", slept, time.Since(begun))
		}
	})
}

// After a check that finds everything settled, the next one waits for the signal, which may also fire during the check.
func TestLooksRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var signal Signal
		var looked atomic.Int64
		go func() {
			for poller := signal.Poller(); ; {
				n := looked.Add(1)
				if n == 3 {
					signal.Notify()
				}
				if !poller.Next(t.Context(), time.Second, n >= 3) {
					return
				}
			}
		}()
		for _, want := range []int64{4, 5} {
			time.Sleep(time.Hour)
			if got := looked.Load(); got != want {
				t.Errorf("%d looks, want %d", got, want)
			}
			signal.Notify()
		}
	})
}
