// Package jitter delays goroutines at random, as a busy machine does, so that tests meet rare
// orders of events. No source file calls it: the command in the folder overlay inserts the calls.
package jitter

import (
	"math"
	"math/rand/v2"
	"sync/atomic"
	"time"
)

// cooldownFactor keeps hot loops fast: after a delay, a call site is exempt for this many times as long.
const cooldownFactor = 100

var exemptUntil [math.MaxUint16 + 1]atomic.Int64 //nolint:gochecknoglobals // inserted calls have no receiver

// At sleeps for up to longest in one of odds calls from a call site. It skips synctest bubbles, whose clock starts in
// the year 2000.
func At(place uint16, odds int, longest time.Duration) {
	if rand.IntN(odds) != 0 {
		return
	}
	now := time.Now()
	if now.Year() < 2020 || now.UnixNano() < exemptUntil[place].Load() {
		return
	}
	delay := rand.N(longest)
	exemptUntil[place].Store(now.Add(cooldownFactor * delay).UnixNano())
	time.Sleep(delay)
}
