package gctuner

import (
	"runtime"
	"runtime/debug"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/internal/base/wait"
)

func TestNextGoal(t *testing.T) {
	const mib = 1 << 20
	for name, c := range map[string]struct {
		before, live float64 // MiB
		age          time.Duration
		percent      int
	}{
		"a small heap is left alone":     {before: 8, live: 1, percent: 100},
		"one that grows may double":      {before: 100, live: 80, percent: 100},
		"a low keeps the size":           {before: 200, live: 50, percent: 300},
		"a deep one keeps less":          {before: 200, live: 10, percent: percentMax},
		"a size is forgotten by halves":  {before: 200, live: 40, age: halvingInterval, percent: 150},
		"an idle heap is as Go has it":   {before: 256, live: 10, age: 2 * time.Minute, percent: 100},
		"a large heap is left alone too": {before: 2000, live: 500, percent: 100},
	} {
		then := time.Unix(0, 0)
		got := goal{bytes: c.before * mib, decided: then}.next(then.Add(c.age), c.live*mib)
		if got.percent != c.percent {
			t.Errorf("%s: %d %%, not %d", name, got.percent, c.percent)
		}
	}
}

// A goal that was set once and never corrected would let the heap outgrow its bound.
func TestThePercentageFollowsWhatIsAlive(t *testing.T) {
	runtime.GC() // of what earlier tests have left
	var set atomic.Int64
	go tune(t.Context(), goal{bytes: retainedMax, percent: 100, decided: time.Now()}, func(percent int) int { return int(set.Swap(int64(percent))) }, &idler{freed: new(wait.Signal), release: release})
	collectUntil := func(percent int64) {
		for set.Load() != percent {
			runtime.GC()
		}
	}
	collectUntil(percentMax)
	alive := make([]byte, retainedMax/2) // never touched
	collectUntil(100)
	runtime.KeepAlive(alive)
}

// While collections are put off a heap that grows is still collected, and afterwards all is as it was.
func TestGrowingHeapIsCollected(t *testing.T) {
	percent, limit := readMetric("/gc/gogc:percent"), debug.SetMemoryLimit(-1)
	withoutPeriodicGC(func() {
		collected := nextCollection()
		for range 4096 {
			select {
			case <-collected:
				return
			default:
				garbage := make([]byte, 1<<20)
				runtime.KeepAlive(garbage)
			}
		}
		t.Error("4 GiB of garbage were not collected")
	})
	if readMetric("/gc/gogc:percent") != percent || debug.SetMemoryLimit(-1) != limit {
		t.Error("the collector's settings were not put back")
	}
}
