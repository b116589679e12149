package dashboard

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// Snapshot is the result of one poll of the site.
type Snapshot struct {
	At      time.Time
	Map     overview.Map
	Lines   []overview.Row
	Reports overview.Reports
	Details overview.Details
	URL     string // where commands reach the site
}

// eventsMax is how many recent events are retained.
const eventsMax = 40

// instance names a service of a node.
type instance struct{ Node, Service string }

// healthy sorts after every rank.
const healthy overview.Rank = 1 << 10

// row is a directory, and how much attention it needs.
type row struct {
	overview.Row
	rank  overview.Rank // of its worst warning, or healthy
	since time.Time     // when that was first seen
}

// lag returns the lag of a replica, or of a primary's worst replica.
func (r row) lag() api.Lag { return overview.WorstLag(r.Lag, r.Replicas) }

// State is the fold of the site's snapshots and events.
type State struct {
	last    *Snapshot
	rows    []row // sorted by rank, then by name
	failure string
	failed  time.Time // since when polls fail; zero while they succeed

	lags    map[string]*series // of each directory, by name
	worst   series             // the greatest lag of any directory
	sampled time.Time
	since   map[string]time.Time // when a directory was first seen to need attention

	silent map[instance]time.Time
	recent []events.LifecycleNoted // newest first
}

// NewState returns the state before the first poll.
func NewState(now time.Time) *State {
	return &State{
		failed: now, failure: "it was not asked yet",
		lags: map[string]*series{}, since: map[string]time.Time{}, silent: map[instance]time.Time{},
	}
}

// ApplySnapshot applies the result of a successful poll.
func (s *State) ApplySnapshot(snapshot Snapshot) {
	s.last, s.failed, s.failure = &snapshot, time.Time{}, ""
	slot := snapshot.At.Truncate(sampleInterval)
	passed := int(slot.Sub(s.sampled) / sampleInterval)
	s.sampled = slot
	since, lags, worst := map[string]time.Time{}, make(map[string]*series, len(snapshot.Lines)), 0.0
	s.rows = make([]row, 0, len(snapshot.Lines))
	for _, l := range snapshot.Lines {
		r := row{Row: l, rank: healthy}
		if rank, wrong := l.Worst(); wrong {
			r.rank, r.since = rank, snapshot.At
			if known, ok := s.since[l.Directory]; ok {
				r.since = known
			}
			since[l.Directory] = r.since
		}
		s.rows = append(s.rows, r)
		worst = max(worst, r.lag().Seconds)
		kept := s.lags[l.Directory]
		if kept == nil {
			kept = &series{}
		}
		kept.advance(passed, r.lag().Seconds)
		lags[l.Directory] = kept
	}
	s.worst.advance(passed, worst)
	s.since, s.lags = since, lags // drops the entries of removed directories
	slices.SortStableFunc(s.rows, func(a, b row) int {
		return cmp.Or(cmp.Compare(a.rank, b.rank), strings.Compare(a.Directory, b.Directory))
	})
}

// ApplyFailure records that a poll failed, and why.
func (s *State) ApplyFailure(at time.Time, why string) {
	if s.failed.IsZero() {
		s.failed = at
	}
	s.failure = why
}

// ApplyEvent records a lifecycle event.
func (s *State) ApplyEvent(f events.LifecycleNoted) {
	s.recent = append([]events.LifecycleNoted{f}, s.recent[:min(len(s.recent), eventsMax-1)]...)
}

// ApplyInstance applies a fact of INSTANCES.
func (s *State) ApplyInstance(fact events.Fact) {
	switch f := fact.(type) {
	case *events.InstanceAdded:
		delete(s.silent, instance{f.Node, f.Service})
	case *events.InstanceRemoved:
		delete(s.silent, instance{f.Node, f.Service})
		if f.Reason == events.ReasonSilent {
			s.silent[instance{f.Node, f.Service}] = f.At.Time()
		}
	}
}

const (
	// A series retains samplesMax samples, one for each sampleInterval: ten minutes.
	samplesMax     = 120
	sampleInterval = 5 * time.Second
	// drawnMin is the number of samples that a chart needs.
	drawnMin = 4
)

// series is a ring of n samples. next is the index at which the next one is written.
type series struct {
	samples [samplesMax]float32
	next, n int
}

func (s *series) add(v float64) {
	s.samples[s.next] = float32(v)
	s.next = (s.next + 1) % samplesMax
	s.n = min(s.n+1, samplesMax)
}

// advance adds a value that was measured the given number of intervals after the last sample, and fills the gap by
// repeating that sample. Within the same interval it adds nothing.
func (s *series) advance(intervals int, v float64) {
	if intervals >= samplesMax {
		s.n = 0
	}
	for ; intervals > 1 && s.n > 0; intervals-- {
		s.add(float64(s.samples[(s.next+samplesMax-1)%samplesMax]))
	}
	if intervals > 0 {
		s.add(v)
	}
}

// values returns the samples, oldest first.
func (s *series) values() []float32 {
	out := make([]float32, 0, s.n)
	for i := range s.n {
		out = append(out, s.samples[(s.next-s.n+i+samplesMax)%samplesMax])
	}
	return out
}

// The chart's size, in the units of its view box.
const (
	chartWidth  = 120
	chartHeight = 24
)

// Chart is a small picture of a series.
type Chart struct {
	Points string // of a polyline
	Area   string // of the polygon under it
	Label  string // what it shows, in words
}

// chart draws a series, scaled to its maximum or to floor seconds, whichever is greater. It returns nil for fewer than
// drawnMin samples.
func (s *series) chart(floor float64) *Chart {
	values := s.values()
	if len(values) < drawnMin {
		return nil
	}
	highest := values[0]
	for _, v := range values {
		highest = max(highest, v)
	}
	scale := max(float64(highest), floor)
	var points strings.Builder
	first := samplesMax - len(values)
	for i, v := range values {
		x := float64(first+i) * chartWidth / (samplesMax - 1)
		y := (chartHeight - 2) - float64(v)/scale*(chartHeight-4) + 1
		if i > 0 {
			points.WriteByte(' ')
		}
		points.WriteString(strconv.FormatFloat(x, 'f', 1, 64) + "," + strconv.FormatFloat(y, 'f', 1, 64))
	}
	left := strconv.FormatFloat(float64(first)*chartWidth/(samplesMax-1), 'f', 1, 64)
	span := time.Duration(len(values)-1) * sampleInterval
	return &Chart{
		Points: points.String(),
		Area:   left + "," + strconv.Itoa(chartHeight) + " " + points.String() + " " + strconv.Itoa(chartWidth) + "," + strconv.Itoa(chartHeight),
		Label:  fmt.Sprintf("lag over the last %s: at most %s, now %s", age(span), shortSeconds(float64(highest)), shortSeconds(float64(values[len(values)-1]))),
	}
}
