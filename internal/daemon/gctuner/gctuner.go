// Package gctuner keeps Go's heap at the size that it has needed recently.
//
// The embedded NATS server allocates twice the size of each message that it stores, and the live heap swings by tens of
// megabytes with the writes that wait to be applied. By default the runtime returns memory to the system whenever the
// heap shrinks, and takes a page fault for every 4 KiB when it grows again, several times a second. This package
// instead delays a collection until the heap reaches its recent goal: twice the live heap at some recent time, or up to
// five times for one cycle after a sharp drop.
//
// An idle process returns its free memory to the system, and then collects less often than the runtime would (idle.go).
package gctuner

import (
	"context"
	"math"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"tidemark/internal/base/wait"
)

const (
	// retainedMax limits the goal that is carried over, in bytes. A larger heap is rarely collected anyway.
	retainedMax = 256 << 20
	// halvingInterval is the time in which an earlier goal decays by half.
	halvingInterval = 30 * time.Second
	// percentMax limits GOGC. A collection sets the next goal with the percentage that was computed for the previous one,
	// and that goal applies until this package corrects it.
	percentMax = 400
	// liveMin is the smallest live heap that is assumed, in bytes: the runtime scales its own minimum heap, of that size,
	// by GOGC.
	liveMin = 4 << 20
)

// Run tunes the collector of this process until ctx ends, unless GOGC is set in the environment. freed is notified
// when the process has dropped data that may be large.
func Run(ctx context.Context, freed *wait.Signal) {
	if os.Getenv("GOGC") == "" {
		tune(ctx, goal{percent: 100}, debug.SetGCPercent, &idler{freed: freed, release: release})
	}
}

// goal is the heap size at which the next collection is due.
type goal struct {
	bytes   float64 // of the heap
	percent int     // the same goal as a value of GOGC
	decided time.Time
}

// tune chooses, after each garbage collection, the heap size at which the next collection is due, until ctx ends. g is
// the initial goal, and set applies a goal as a value of GOGC.
func tune(ctx context.Context, g goal, set func(percent int) int, idle *idler) {
	for {
		idle.awaitCollection(ctx)
		if ctx.Err() != nil {
			return
		}
		before := g.percent
		g = g.next(time.Now(), float64(readMetric("/gc/heap/live:bytes")))
		if g.percent != before {
			set(g.percent) // it briefly stops the world
		}
	}
}

// next returns the heap size at which to collect again, after a collection that has left live bytes in use. That is
// twice the live bytes, or what is left of the previous goal g if that is more. The previous goal counts only up to
// retainedMax, and decays by half every halvingInterval.
func (g goal) next(now time.Time, live float64) goal {
	live = max(live, liveMin)
	halvings := now.Sub(g.decided).Seconds() / halvingInterval.Seconds()
	kept := min(g.bytes, retainedMax) * math.Exp2(-halvings)
	bytes := max(kept, 2*live)
	percent := int((bytes/live - 1) * 100) // GOGC is the growth over the live heap
	return goal{bytes: bytes, percent: min(percent, percentMax), decided: now}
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
