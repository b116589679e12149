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

// record appends now, the newest sample of a disk's free space, to the earlier samples, and returns the list. It drops
// the samples that are older than longWindow. It also thins out the others, so that the gap between two samples grows
// with their age, up to age/thinning. It reuses the memory of samples.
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

// Predict forecasts when a disk will be full. samples are measurements of the disk, oldest first, and room is the bytes
// that may still be used. Journals stop growing at their limits, so they can take at most journalRoom more bytes.
// Predict makes one forecast from the last minutes and one from the last day, and returns the earlier one. The result
// is zero if the disk is not filling, if that cannot be told yet, or if room is zero.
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

// predictFrom forecasts when a disk's remaining room bytes will be used up, if the disk keeps filling at the rate that
// the samples show. The journals on the disk can take at most journalRoom more bytes, and after that only the other
// files grow. The result is zero if there are too few samples, if the growth is too small to measure, or if the disk
// lasts beyond the horizon of a year.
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

// steadyRate returns by how much a value of the samples grows per second, without one-time jumps. It divides the
// sampled time into four equal parts (rateParts), and returns the second lowest of their rates. So a single removal of
// data does not lower the result, and a single import does not raise it, even if the import spans two parts. The result
// is zero unless that rate is positive and the value has grown overall.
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
