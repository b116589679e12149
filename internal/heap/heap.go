// Package heap keeps Go's heap at the size that it has needed lately.
//
// The embedded NATS server allocates twice the bytes of each message that it stores, and what
// is alive swings by tens of megabytes with the writes that wait to be applied. Left alone, the
// runtime gives memory back to the system after each low and takes a page fault for each
// 4 KiB of it at the next high, several times a second. Here the collector instead waits until
// the heap is as large as it was allowed to be a moment ago: never more than twice what was
// alive at some time.
package heap

import (
	"math"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

const (
	// keptMax bounds the size that is kept, in bytes: a larger heap is seldom collected anyway.
	keptMax = 256 << 20
	// halfLife is after how long half of a size is forgotten. The runtime collects an idle heap
	// every two minutes, when a sixteenth is left.
	halfLife = 30 * time.Second
	// percentMax bounds GOGC. A collection sets the next goal with the percentage that was meant
	// for the one before, and that goal stands until it is corrected here.
	percentMax = 400
	// liveMin is the least that is reckoned to be alive, in bytes: the runtime scales its own
	// smallest heap, of that size, by GOGC.
	liveMin = 4 << 20
)

// Steady keeps the heap of this process steady from now on, unless the environment has GOGC.
// No timer runs for it: it acts after each collection.
func Steady() {
	if os.Getenv("GOGC") == "" {
		await(goal{percent: 100}, debug.SetGCPercent)
	}
}

// goal says when the next collection is due.
type goal struct {
	bytes   float64 // of the heap
	percent int     // the same as GOGC
	decided time.Time
}

// await sets a new goal after each collection.
func await(g goal, set func(percent int) int) {
	// What holds a pointer shares its memory with nothing that could keep it alive.
	runtime.AddCleanup(new(*byte), func(before goal) {
		live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
		metrics.Read(live)
		g := before.next(time.Now(), float64(live[0].Value.Uint64()))
		if g.percent != before.percent { // it stops the world for a moment
			set(g.percent)
		}
		await(g, set)
	}, g)
}

// next returns the goal after a collection that has left live bytes.
func (g goal) next(now time.Time, live float64) goal {
	live = max(live, liveMin)
	kept := min(g.bytes, keptMax) * math.Exp2(-now.Sub(g.decided).Seconds()/halfLife.Seconds())
	bytes := max(kept, 2*live)
	return goal{bytes: bytes, percent: min(int((bytes/live-1)*100), percentMax), decided: now}
}
