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
	// The runtime collects every two minutes however little was allocated, which for 1,000 idle directories takes more
	// than all else together. After quietTime without a collection the next is put off, for putOffMax at most.
	quietTime = 100 * time.Second
	putOffMax = time.Hour
	// scanPerMinute is for how many bytes to scan it is put off by a minute. They are what a collection costs, and
	// buffers are not among them: a small site soon gives back what a burst has left.
	scanPerMinute = 2 << 20
)

// putOffTime returns how long a collection is put off that has so many bytes to scan.
func putOffTime(scan uint64) time.Duration {
	return min(time.Duration(scan/scanPerMinute)*time.Minute, putOffMax)
}

// awaitCollection returns after the next collection, or when ctx ends. It puts off one that only time asks for, unless
// the environment has GOMEMLIMIT.
func awaitCollection(ctx context.Context) {
	collected := nextCollection()
	if outlasts(ctx, collected, quietTime) && debug.SetMemoryLimit(-1) == math.MaxInt64 {
		putOff(func() {
			if outlasts(ctx, collected, putOffTime(readMetric("/gc/scan/total:bytes"))) {
				runtime.GC()
			}
		})
	}
	select {
	case <-collected:
	case <-ctx.Done():
	}
}

// putOff has a limit of memory stand for the heap's goal while wait runs: a collection begins when the heap has grown
// about as far as it might have, but the runtime forces none without a percentage.
func putOff(wait func()) {
	inUse := readMetric("/memory/classes/total:bytes") - readMetric("/memory/classes/heap/released:bytes")
	goal := readMetric("/gc/heap/goal:bytes")
	room := goal - min(goal, readMetric("/memory/classes/heap/objects:bytes"))
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(int64(inUse + room)))
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	wait()
}

// nextCollection returns what is closed after the next collection.
func nextCollection() <-chan struct{} {
	collected := make(chan struct{})
	runtime.AddCleanup(new(*byte), func(c chan struct{}) { close(c) }, collected) // with a pointer it shares its memory with nothing
	return collected
}

// outlasts reports whether d passes before either ctx ends or event is closed.
func outlasts(ctx context.Context, event <-chan struct{}, d time.Duration) bool {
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
