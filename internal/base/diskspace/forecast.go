package diskspace

import (
	"slices"
	"time"
)

// Sample is the state of a disk at one time.
type Sample struct {
	At   time.Time
	Free uint64
	// Journals is the bytes of journals on the disk. They are set apart because a journal grows only up to its limit.
	Journals uint64
}

// Forecast is when a disk will be full. The zero value means that it is not filling, or that this cannot be told yet.
type Forecast struct {
	Rate     float64 // bytes per second
	FullIn   time.Duration
	Observed time.Duration // how long the rate was observed
}

const (
	// SampleInterval is how often a disk is sampled.
	SampleInterval = 10 * time.Second
	// The short window notices a new rate within minutes. The long one finds the growth of a whole day.
	shortWindow = 20 * time.Minute
	longWindow  = 24 * time.Hour
	// windowMin is the least time, and growthMin the fewest bytes in it, that a forecast needs.
	windowMin = time.Minute
	growthMin = 16 << 20
	// horizon is the furthest that a forecast reaches.
	horizon = 365 * 24 * time.Hour
	// thinning bounds the gap between two samples to that part of their age. So a day takes a few hundred samples.
	thinning = 32
)

// record appends a sample to those before it, and drops those that are too old or too close for their age.
func record(samples []Sample, now Sample) []Sample {
	samples = append(samples, now)
	kept := samples[:0]
	for i, s := range samples {
		age := now.At.Sub(s.At)
		if age > longWindow {
			continue
		}
		isEnd := len(kept) == 0 || i == len(samples)-1
		// Keep the sample if the gap between its neighbours would be too long without it.
		if isEnd || samples[i+1].At.Sub(kept[len(kept)-1].At) > age/thinning {
			kept = append(kept, s)
		}
	}
	return kept
}

// Predict returns when room bytes will be used up, at the rate of the samples, which are in order. The journals can take
// at most journalRoom more bytes. Of the forecasts from the last minutes and from the last day it returns the earlier.
func Predict(samples []Sample, room, journalRoom uint64) (earliest Forecast) {
	for _, window := range []time.Duration{longWindow, shortWindow} {
		inWindow := func(s Sample) bool { return samples[len(samples)-1].At.Sub(s.At) <= window }
		first := slices.IndexFunc(samples, inWindow)
		if first < 0 || room == 0 {
			break
		}
		f := predictFrom(samples[first:], float64(room), float64(journalRoom))
		if f.FullIn > 0 && (earliest.FullIn == 0 || f.FullIn < earliest.FullIn) {
			earliest = f
		}
	}
	return earliest
}

// predictFrom is [Predict] for the samples of one window.
func predictFrom(samples []Sample, room, journalRoom float64) Forecast {
	observed := samples[len(samples)-1].At.Sub(samples[0].At)
	if observed < windowMin || len(samples) <= rateParts {
		return Forecast{}
	}

	// The used space is known only up to a constant, which does not matter for a rate.
	used := func(s Sample) float64 { return -float64(s.Free) }
	usedWithoutJournals := func(s Sample) float64 { return used(s) - float64(s.Journals) }
	rate := steadyRate(samples, used)
	withoutJournals := min(rate, steadyRate(samples, usedWithoutJournals))
	if rate*observed.Seconds() < growthMin {
		return Forecast{}
	}

	seconds := room / rate
	if (rate-withoutJournals)*seconds > journalRoom { // the journals reach their limits first
		if withoutJournals*observed.Seconds() < growthMin {
			return Forecast{}
		}
		seconds = (room - journalRoom) / withoutJournals
	}
	if seconds > horizon.Seconds() {
		return Forecast{}
	}
	return Forecast{Rate: rate, FullIn: max(time.Duration(seconds*float64(time.Second)), time.Second), Observed: observed}
}

// rateParts is the number of equal parts into which steadyRate divides the time.
const rateParts = 4

// steadyRate returns by how much a value grows per second: the rate that it has reached in all parts of the time but
// one. So one removal does not count, and neither does one import, even if it spans two parts. It is zero unless the
// value has grown overall.
func steadyRate(samples []Sample, value func(Sample) float64) float64 {
	first := samples[0]
	last := samples[len(samples)-1]
	part := last.At.Sub(first.At) / rateParts
	// at interpolates the value between the two samples around a time.
	at := func(t time.Time) float64 {
		i := max(1, slices.IndexFunc(samples, func(s Sample) bool { return !s.At.Before(t) }))
		a := samples[i-1]
		b := samples[i]
		return value(a) + (value(b)-value(a))*t.Sub(a.At).Seconds()/b.At.Sub(a.At).Seconds()
	}

	var rates [rateParts]float64
	for i := range rates {
		from := first.At.Add(time.Duration(i) * part)
		rates[i] = (at(from.Add(part)) - at(from)) / part.Seconds()
	}
	slices.Sort(rates[:])
	secondLowest := rates[1]
	if secondLowest <= 0 || value(last) <= value(first) {
		return 0
	}
	return secondLowest
}
