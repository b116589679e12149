// Package wait is how goroutines wait for time to pass. [Sleep] waits with a context.
//
// [Until] makes what many goroutines do now and then happen at the same moments. Thousands of
// open copies look after themselves every few seconds. If each did so at a moment of its own, an idle
// process would be woken thousands of times a second, which takes several times as long as what is
// done then.
//
// With a [Signal] they do not look at all while nothing has happened.
package wait

import (
	"context"
	"time"
)

// every is how far moments are apart at which things happen together. With several in a second, what
// is done at one of them keeps no request waiting for long.
const every = 100 * time.Millisecond

// Until returns how long it takes until the first such moment that is d away or more.
func Until(d time.Duration) time.Duration {
	over := time.Duration(time.Now().Add(d).UnixNano()) % every
	return d + (every-over)%every
}

// After is [time.After], as late as [Until] says.
func After(d time.Duration) <-chan time.Time { return time.After(Until(d)) }

// UntilTick returns how long it takes until the clock shows the next multiple of d. What services do every second
// or so is done at those moments: to wake an idle process takes far longer than any of it.
func UntilTick(d time.Duration) time.Duration { return d - time.Duration(time.Now().UnixNano())%d }

// Tick is [time.After], as late as [UntilTick] says.
func Tick(d time.Duration) <-chan time.Time { return time.After(UntilTick(d)) }

// Sleep waits for d. It reports false if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}
