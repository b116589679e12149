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

// with returns the samples plus a new sample, which says that the journal ended at head at the time now. It adds
// nothing if the head has not moved, or if the newest sample is too recent. If there are already headSamplesMax
// samples, the new sample replaces the newest one, because the oldest samples determine for how long a copy has lagged.
func (s headSamples) with(head events.Position, now time.Time) headSamples {
	if len(s) > 0 {
		newest := s[len(s)-1]
		if newest.head == head || now.Sub(newest.at) < headSampleInterval {
			return s
		}
	}
	kept := s[:min(len(s), headSamplesMax-1)]
	return append(slices.Clip(kept), headSample{head: head, at: now}) // Clip makes append copy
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
	unreached := s.after(p)
	if len(unreached) == 0 {
		return 0
	}
	return max(0, now.Sub(unreached[0].at))
}
