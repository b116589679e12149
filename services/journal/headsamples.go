package journal

import (
	"slices"
	"time"

	"tidemark/events"
)

const (
	headSampleInterval = time.Second
	headSamplesMax     = 64
)

// headSamples say where a journal ended at some times of the monotonic clock, oldest first. They give a least age to
// entries, whose own times are too late after the wall clock was set back. No method changes its receiver.
type headSamples []headSample

type headSample struct {
	head events.Position
	at   time.Time
}

// with adds a sample if one is due. At the limit it replaces the newest, because the oldest date the lag.
func (s headSamples) with(head events.Position, now time.Time) headSamples {
	if n := len(s); n > 0 && (s[n-1].head == head || now.Sub(s[n-1].at) < headSampleInterval) {
		return s
	}
	return append(slices.Clip(s[:min(len(s), headSamplesMax-1)]), headSample{head, now})
}

// after returns the samples that a copy at a position has not reached.
func (s headSamples) after(p events.Position) headSamples {
	for len(s) > 0 && s[0].head <= p {
		s = s[1:]
	}
	return s
}

// age returns for how long, at least, a copy at a position has lacked an entry.
func (s headSamples) age(p events.Position, now time.Time) time.Duration {
	if s = s.after(p); len(s) == 0 {
		return 0
	}
	return max(0, now.Sub(s[0].at))
}
