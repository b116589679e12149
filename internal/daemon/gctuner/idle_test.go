package gctuner

import (
	"runtime"
	"runtime/debug"
	"testing"
)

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
