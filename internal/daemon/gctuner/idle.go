package gctuner

import (
	"context"
	"runtime"
	"runtime/debug"
	"time"

	"tidemark/internal/base/memory"
	"tidemark/internal/base/wait"
)

const (
	// idleTimeout is how long a process must need no collection to count as idle. By then JetStream has dropped its caches.
	idleTimeout = 20 * time.Second
	// The runtime collects every two minutes however little was allocated. With 1,000 idle directories that costs more
	// than all other work together. So an idle heap is collected after a minute for each scanPerMinute scannable bytes,
	// within these bounds. Those bytes determine the cost, and do not include buffers.
	scanPerMinute            = 2 << 20
	postponeMin, postponeMax = 2 * time.Minute, time.Hour
	// It is collected up to soonerFactor times as soon once it has grown by 1/growthPart, and by at least growthMin.
	soonerFactor          = 8
	growthPart, growthMin = 8, 8 << 20
)

// sinceRelease is what has happened since memory was last returned to the system.
type sinceRelease struct {
	passed     time.Duration
	scan, left uint64 // scannable bytes, and bytes in use, right after it
	inUse      uint64 // bytes now
	freed      bool   // data was dropped that may be large
}

// due reports whether an idle process should collect garbage now, and return its free memory to the system. The pause
// between two such collections grows with the bytes that a collection must scan. It is shorter if the heap has grown,
// and ends at once if the process has dropped data that may be large.
func (s sinceRelease) due() bool {
	postponed := min(max(time.Duration(s.scan/scanPerMinute)*time.Minute, postponeMin), postponeMax)
	grown := s.inUse >= s.left+max(s.left/growthPart, growthMin)
	return s.freed || s.passed >= postponed || (grown && s.passed >= postponed/soonerFactor)
}

// idler decides on the collections of an idle process.
type idler struct {
	freed   *wait.Signal
	release func()

	released   time.Time
	scan, left uint64          // see sinceRelease
	freedSince <-chan struct{} // from freed
}

// awaitCollection returns after the next garbage collection, or when ctx ends. If no collection comes within
// idleTimeout, the process counts as idle. The runtime's periodic collection is then suspended, and the idler itself
// decides when to collect and to return free memory to the system.
func (i *idler) awaitCollection(ctx context.Context) {
	collected := nextCollection()
	if !timesOut(ctx, collected, idleTimeout) {
		return
	}
	withoutPeriodicGC(func() {
		for !i.releaseIfDue(time.Now()) {
			if !timesOut(ctx, collected, wait.UntilTick(idleTimeout)) { // a collection has run by itself, or ctx has ended
				return
			}
		}
	})
}

// releaseIfDue collects garbage and returns free memory to the system, if it is time for that, and reports whether it
// did. It notes the heap's size afterwards, from which the time of the next release is computed.
func (i *idler) releaseIfDue(now time.Time) bool {
	since := sinceRelease{
		passed: now.Sub(i.released), scan: i.scan, left: i.left, inUse: uint64(memory.InUse()), freed: wait.Fired(i.freedSince),
	}
	if !since.due() {
		return false
	}
	i.freedSince = i.freed.Watch()
	i.release()
	i.released = now
	i.scan = readMetric("/gc/scan/total:bytes")
	i.left = uint64(memory.InUse())
	return true
}

// release collects, and returns all free memory to the system. A [sync.Pool] keeps its content for one collection.
func release() {
	runtime.GC()
	debug.FreeOSMemory()
}

// withoutPeriodicGC calls wait, and meanwhile suspends the garbage collection that the runtime forces every two
// minutes. The runtime forces none while GOGC is off. A memory limit takes the place of GOGC, so that a collection
// still begins when the heap has grown to about its goal.
func withoutPeriodicGC(wait func()) {
	goal := readMetric("/gc/heap/goal:bytes")
	headroom := goal - min(goal, readMetric("/memory/classes/heap/objects:bytes"))
	limit := debug.SetMemoryLimit(-1) // a negative value only reads the limit
	previousLimit := debug.SetMemoryLimit(min(limit, int64(memory.InUse())+int64(headroom)))
	defer debug.SetMemoryLimit(previousLimit)
	previousPercent := debug.SetGCPercent(-1)
	defer debug.SetGCPercent(previousPercent)
	wait()
}
