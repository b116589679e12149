package processors

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestSparesLastWhileCallsOutnumberTheCPUs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var added atomic.Int32
		c := &calls{cpus: 2, add: func() { added.Add(1) }, remove: func() { added.Add(-1) }}
		for i, step := range []struct {
			calls int
			want  int32
		}{{2, 0}, {3, 1}, {5, 1}, {3, 1}, {2, 0}, {3, 1}, {0, 0}} {
			c.count(step.calls)
			c.count(-step.calls)
			<-time.After(spareTimeout * 3 / 4) // of the bubble's clock
			if synctest.Wait(); added.Load() != step.want {
				t.Fatalf("step %d, with %d calls at once: spares were added %d times", i, step.calls, added.Load())
			}
		}
	})
}
