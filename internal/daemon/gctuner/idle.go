package gctuner

import (
	"context"
	"math"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

const (
	// The runtime collects every two minutes however little was allocated. With 1,000 idle directories that costs more
	// than all other work together. So after idleTimeout without a collection the next one is postponed, by at most
	// postponeMax.
	idleTimeout = 100 * time.Second
	postponeMax = time.Hour
	// scanPerMinute is the scannable bytes for which a collection is postponed by one minute. Those bytes determine its
	// cost, and do not include buffers, so a small site soon releases the memory of a burst.
	scanPerMinute = 2 << 20
)

// postponeDelay returns how long to postpone a collection that has scan bytes to scan.
func postponeDelay(scan uint64) time.Duration {
	return min(time.Duration(scan/scanPerMinute)*time.Minute, postponeMax)
}

// awaitCollection returns after the next collection, or when ctx ends. It postpones the runtime's periodic collection,
// unless GOMEMLIMIT is set.
func awaitCollection(ctx context.Context) {
	collected := nextCollection()
	if timesOut(ctx, collected, idleTimeout) && debug.SetMemoryLimit(-1) == math.MaxInt64 {
		withoutPeriodicGC(func() {
			if timesOut(ctx, collected, postponeDelay(readMetric("/gc/scan/total:bytes"))) {
				runtime.GC()
			}
		})
	}
	select {
	case <-collected:
	case <-ctx.Done():
	}
}

// withoutPeriodicGC replaces GOGC by a memory limit while wait runs. A collection still begins when the heap has grown
// to about its goal, but the runtime forces no periodic one while GOGC is off.
func withoutPeriodicGC(wait func()) {
	inUse := readMetric("/memory/classes/total:bytes") - readMetric("/memory/classes/heap/released:bytes")
	goal := readMetric("/gc/heap/goal:bytes")
	headroom := goal - min(goal, readMetric("/memory/classes/heap/objects:bytes"))
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(int64(inUse + headroom)))
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	wait()
}

// nextCollection returns a channel that is closed after the next collection.
func nextCollection() <-chan struct{} {
	collected := make(chan struct{})
	runtime.AddCleanup(new(*byte), func(c chan struct{}) { close(c) }, collected) // a pointer type is never batched with other tiny objects
	return collected
}

// timesOut reports whether d passes before either ctx ends or event is closed.
func timesOut(ctx context.Context, event <-chan struct{}, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-event:
	case <-ctx.Done():
	}
	return false
}

func readMetric(name string) uint64 {
	sample := []metrics.Sample{{Name: name}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}
