// Package wait has the timers, signals and backoff that goroutines wait with. [Sleep] waits with a context, and
// [Backoff] paces retries.
//
// [Until] coalesces the timers of periodic work. Thousands of open copies each do maintenance every few seconds. With
// independent timers an idle process would wake thousands of times a second, which costs several times as much as the
// work itself.
//
// With a [Signal] they skip the work entirely while nothing has changed.
package wait

import (
	"context"
	"time"
)

// slotInterval is the spacing of the times to which timers are aligned. With several slots a second, the work of one
// slot delays no request for long.
const slotInterval = 100 * time.Millisecond

// Until returns the time until the first multiple of 100 ms on the clock that is at least d away.
func Until(d time.Duration) time.Duration {
	over := time.Duration(time.Now().Add(d).UnixNano()) % slotInterval
	return d + (slotInterval-over)%slotInterval
}

// After is [time.After] with d rounded up by [Until].
func After(d time.Duration) <-chan time.Time { return time.After(Until(d)) }

// UntilTick returns the time until the clock reaches the next multiple of d. Services align their periodic work to
// those times, because waking an idle process costs far more than the work.
func UntilTick(d time.Duration) time.Duration { return d - time.Duration(time.Now().UnixNano())%d }

// Tick is [time.After] for the duration that [UntilTick] returns.
func Tick(d time.Duration) <-chan time.Time { return time.After(UntilTick(d)) }

// Sleep waits for d. It reports false if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	return Receive(ctx, timer.C)
}

// Every yields at each tick of a [time.Ticker] with the period d, until ctx ends.
func Every(ctx context.Context, d time.Duration) func(yield func() bool) {
	return func(yield func() bool) {
		tick := time.NewTicker(d)
		defer tick.Stop()
		for Receive(ctx, tick.C) {
			if !yield() {
				return
			}
		}
	}
}

// Receive waits until it receives from a channel or the channel is closed. It reports false if ctx ends first.
func Receive[T any](ctx context.Context, c <-chan T) bool {
	select {
	case <-c:
		return true
	case <-ctx.Done():
		return false
	}
}

// For is [Receive] for a caller that fails with ctx's error.
func For(ctx context.Context, c <-chan struct{}) error {
	if !Receive(ctx, c) {
		return ctx.Err()
	}
	return nil
}
