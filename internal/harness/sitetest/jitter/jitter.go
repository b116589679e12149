// Package jitter delays goroutines at random, as a busy machine does, so that tests meet rare
// orders of events. No source file calls it: the command in the folder overlay inserts the calls.
package jitter

import (
	"math"
	"math/rand/v2"
	"sync/atomic"
	"time"
)

// restFactor keeps hot loops fast: a place rests this many times as long as it has delayed.
const restFactor = 100

var restsUntil [math.MaxUint16 + 1]atomic.Int64 //nolint:gochecknoglobals // inserted calls have no receiver

// At sleeps for up to longest at one in odds calls from a place. It leaves synctest bubbles
// alone, whose clock starts in the year 2000.
func At(place uint16, odds int, longest time.Duration) {
	if rand.IntN(odds) != 0 {
		return
	}
	now := time.Now()
	if now.Year() < 2020 || now.UnixNano() < restsUntil[place].Load() {
		return
	}
	delay := rand.N(longest)
	restsUntil[place].Store(now.Add(restFactor * delay).UnixNano())
	time.Sleep(delay)
}
