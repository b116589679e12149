package ages

import (
	"cmp"
	"slices"
	"time"

	"tidemark/events"
)

const (
	// Positions that arrive within one sampleInterval share a sample. Later, the gap between two samples may grow to
	// 1/thinning of their age. A year of writes then has about 1,200 samples.
	sampleInterval = 250 * time.Millisecond
	thinning       = 64
	// setbackMin is the least step back that is recorded, and setbacksMax how many of the newest are.
	setbackMin  = time.Second
	setbacksMax = 64
)

// record is what a copy stores, as JSON.
type record struct {
	// Ran is how long the copy has been open, in all its openings.
	Ran      time.Duration `json:"ran"`
	Samples  []sample      `json:"samples"` // oldest first
	Setbacks []Setback     `json:"setbacks,omitempty"`
}

// sample says that the copy had a position, and all before it, when it had run for some time.
type sample struct {
	Position events.Position `json:"position"`
	Ran      time.Duration   `json:"ran"`
}

// A Setback is a place at which a journal's times go back: a clock was set, or a writer with another clock took over.
type Setback struct {
	// Position is the end of the message with the time To. The message before it has the later time From.
	Position events.Position `json:"position"`
	From     events.Instant  `json:"from"`
	To       events.Instant  `json:"to"`
}

// find returns the index of the first sample that includes a position.
func (r *record) find(at events.Position) int {
	i, _ := slices.BinarySearchFunc(r.Samples, at, func(s sample, at events.Position) int { return cmp.Compare(s.Position, at) })
	return i
}

// since returns how long the copy has run with a position, at least.
func (r *record) since(at events.Position) time.Duration {
	if i := r.find(at); i < len(r.Samples) {
		return r.Ran - r.Samples[i].Ran
	}
	return 0
}

// reach records that the copy is at a position now. If the copy has gone back, the records of later positions are
// dropped, so that those positions count as new when the copy reaches them again.
func (r *record) reach(at events.Position) {
	last := len(r.Samples) - 1
	switch {
	case last >= 0 && at <= r.Samples[last].Position: // the copy has not advanced, or has gone back
		i := r.find(at)
		r.Samples = r.Samples[:i+1]
		r.Samples[i].Position = at
		r.Setbacks = slices.DeleteFunc(r.Setbacks, func(s Setback) bool { return s.Position > at })
	case last > 0 && r.Samples[last].Ran/sampleInterval == r.Ran/sampleInterval: // still in the last sample's interval
		r.Samples[last] = sample{at, r.Ran}
	default:
		r.Samples = append(r.Samples, sample{at, r.Ran})
		r.thin()
	}
}

// thin bounds the size of the record. Each sample says when the copy reached a position, and thin drops a sample if its
// two neighbours are close together compared with their age. The positions of a dropped sample then count from the next
// sample, so they look a little younger.
func (r *record) thin() {
	kept := r.Samples[:1]
	for i := 1; i < len(r.Samples); i++ {
		if i+1 == len(r.Samples) { // the newest always stays
			kept = append(kept, r.Samples[i])
			break
		}
		next := r.Samples[i+1]
		gapWithout := next.Ran - kept[len(kept)-1].Ran
		gapMax := (r.Ran - next.Ran) / thinning
		if gapWithout > gapMax {
			kept = append(kept, r.Samples[i])
		}
	}
	r.Samples = kept
}

// Of returns the age that is compared with an item's retention. stamp is the item's timestamp, and ran is how long the
// copy has run with the item. The age is the lesser of ran and the time since stamp, so that a wrong clock expires
// nothing early. A stamp in the future says nothing, so ran then counts alone.
func Of(stamp, now events.Instant, ran time.Duration) time.Duration {
	if stamp > now {
		return ran
	}
	return min(now.Sub(stamp), ran)
}
