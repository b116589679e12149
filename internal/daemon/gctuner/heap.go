// Package gctuner keeps Go's heap at the size that it has needed lately.
//
// The embedded NATS server allocates twice the bytes of each message that it stores, and what
// is alive swings by tens of megabytes with the writes that wait to be applied. Left alone, the
// runtime gives memory back to the system after each low and takes a page fault for each
// 4 KiB of it at the next high, several times a second. Here the collector instead waits until
// the heap is as large as it was allowed to be a moment ago: twice what was alive at some
// time, or for one cycle after a deep low up to five times. An idle heap is collected less often than
// the runtime would (idle.go).
package gctuner

import (
	"context"
	"math"
	"os"
	"runtime/debug"
	"time"
)

const (
	// keptMax bounds the size that is kept, in bytes: a larger heap is seldom collected anyway.
	keptMax = 256 << 20
	// halfLife is after how long half of a size is forgotten.
	halfLife = 30 * time.Second
	// percentMax bounds GOGC. A collection sets the next goal with the percentage that was meant
	// for the one before, and that goal stands until it is corrected here.
	percentMax = 400
	// liveMin is the least that is reckoned to be alive, in bytes: the runtime scales its own
	// smallest heap, of that size, by GOGC.
	liveMin = 4 << 20
)

// Steady keeps the heap of this process steady until ctx ends, unless the environment has GOGC.
func Steady(ctx context.Context) {
	if os.Getenv("GOGC") == "" {
		follow(ctx, goal{percent: 100}, debug.SetGCPercent)
	}
}

// goal says when the next collection is due.
type goal struct {
	bytes   float64 // of the heap
	percent int     // the same as GOGC
	decided time.Time
}

// follow sets a new goal after each collection, until ctx ends.
func follow(ctx context.Context, g goal, set func(percent int) int) {
	for awaitCollection(ctx); ctx.Err() == nil; awaitCollection(ctx) {
		before := g.percent
		if g = g.next(time.Now(), float64(readMetric("/gc/heap/live:bytes"))); g.percent != before {
			set(g.percent) // it stops the world for a moment
		}
	}
}

// next returns the goal after a collection that has left live bytes.
func (g goal) next(now time.Time, live float64) goal {
	live = max(live, liveMin)
	kept := min(g.bytes, keptMax) * math.Exp2(-now.Sub(g.decided).Seconds()/halfLife.Seconds())
	bytes := max(kept, 2*live)
	return goal{bytes: bytes, percent: min(int((bytes/live-1)*100), percentMax), decided: now}
}
