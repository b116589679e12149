// Package trend keeps a site's lag, writes and free space over the last day. It reads no clock and does no I/O.
//
// A [Day] is a list of samples, each of which covers the time between two assessments. Time that no sample covers is a
// gap: the process did not run, or the site did not answer. Older samples are merged, but never across a gap.
package trend

import (
	"encoding/binary"
	"errors"
	"math"
	"slices"
	"time"

	"tidemark/internal/base/record"
)

const (
	// Retention is how far back a [Day] reaches.
	Retention = 24 * time.Hour
	// samplesMax bounds a day with many gaps. One without has about 750 samples.
	samplesMax = 2048
)

// Series is one of the values of a sample.
type Series int

// The series. Their order is part of the stored format.
const (
	Lag      Series = iota // seconds, of the worst replica; the greatest during a sample
	Written                // bytes per second into the journals of primaries; the mean
	Received               // the same for replicas
	Free                   // bytes, at the node that has the least; the least
	seriesCount
)

// Sample covers the time after From up to To, in Unix milliseconds. A value that is not known is NaN.
type Sample struct {
	From, To int64
	Values   [seriesCount]float64
}

// Value returns a value, and whether it is known.
func (s Sample) Value(of Series) (float64, bool) { return s.Values[of], !math.IsNaN(s.Values[of]) }

// continues reports whether s follows earlier without a gap, and knows the same values.
func (s Sample) continues(earlier Sample) bool {
	bothOrNeitherKnown := func(a, b float64) bool { return math.IsNaN(a) == math.IsNaN(b) }
	return s.From == earlier.To && slices.EqualFunc(s.Values[:], earlier.Values[:], bothOrNeitherKnown)
}

// extend merges the next sample into s: it keeps the greatest lag, the least free space, and the mean of each rate.
func (s *Sample) extend(next Sample) {
	v := &s.Values
	weight := float64(next.To-next.From) / float64(next.To-s.From)
	v[Lag] = max(v[Lag], next.Values[Lag])
	v[Free] = min(v[Free], next.Values[Free])
	for _, rate := range []Series{Written, Received} {
		v[rate] += (next.Values[rate] - v[rate]) * weight
	}
	s.To = next.To
}

// Day is a list of samples that do not overlap, the oldest first. No method modifies it.
type Day []Sample

// With returns a copy of the day with s as its last sample. It drops the expired samples, and merges older samples into
// longer ones. It also drops the samples that end after s begins, which exist if the clock was set back.
func (d Day) With(s Sample) Day {
	d = slices.DeleteFunc(slices.Clone(d), func(old Sample) bool {
		inFuture := old.To > s.From
		expired := old.To <= s.To-Retention.Milliseconds()
		return inFuture || expired
	})
	d = append(d, s).merge(func(old Sample) time.Duration {
		age := time.Duration(s.To-old.To) * time.Millisecond
		return resolution(age)
	})
	return d[max(0, len(d)-samplesMax):]
}

// resolution returns how much time a sample of an age may cover.
func resolution(age time.Duration) time.Duration {
	switch {
	case age > time.Hour:
		return 3 * time.Minute
	case age > 15*time.Minute:
		return 30 * time.Second
	}
	return time.Millisecond
}

// Between returns the samples between two times, for drawing. A sample that reaches beyond either time is cut off
// there. Adjacent samples are merged, so that each covers about the duration step.
func (d Day) Between(from, to time.Time, step time.Duration) (within Day) {
	for _, s := range d {
		s.From = max(s.From, from.UnixMilli())
		s.To = min(s.To, to.UnixMilli())
		if s.From < s.To {
			within = append(within, s)
		}
	}
	return within.merge(func(Sample) time.Duration { return step })
}

// merge returns the day with fewer, longer samples. It divides time into intervals whose length stepOf returns for each
// sample, and joins consecutive samples that begin in the same interval. It never joins samples across a gap.
func (d Day) merge(stepOf func(Sample) time.Duration) Day {
	merged := make(Day, 0, len(d))
	for _, s := range d {
		last := len(merged) - 1
		step := stepOf(s).Milliseconds()
		adjacent := last >= 0 && s.continues(merged[last])
		if adjacent && s.From/step == merged[last].From/step {
			merged[last].extend(s)
		} else {
			merged = append(merged, s)
		}
	}
	return merged
}

// The stored form is the magic, the samples in big endian, and a checksum.
const (
	magic        = "TMTREND1"
	sampleBytes  = 8 * (2 + int(seriesCount))
	trailerBytes = 4
	// BytesMax bounds the stored form.
	BytesMax = len(magic) + samplesMax*sampleBytes + trailerBytes
)

// Encode returns the stored form.
func (d Day) Encode() []byte {
	b, _ := binary.Append([]byte(magic), binary.BigEndian, d) // samples have a fixed size
	return record.AppendTrailer(b, 0, 0)
}

// Decode reads the stored form.
func Decode(b []byte) (Day, error) {
	end := len(b) - trailerBytes
	sizeFits := end >= len(magic) && len(b) <= BytesMax
	if !sizeFits || string(b[:len(magic)]) != magic || !record.HasTrailer(b, uint64(end), 0) {
		return nil, errors.New("it is damaged, or of another release")
	}
	d := make(Day, (end-len(magic))/sampleBytes)
	_, err := binary.Decode(b[len(magic):end], binary.BigEndian, d)
	return d, err
}
