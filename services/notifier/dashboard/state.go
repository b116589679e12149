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

// Snapshot is what the site said of itself at a moment.
type Snapshot struct {
	At       time.Time
	Map      overview.Map
	Lines    []overview.Line
	Reports  overview.Reports
	Contacts api.Contacts
	URL      string // where commands reach the site
}

// turnsMax are kept of what happened last.
const turnsMax = 40

// instance names a service of a node.
type instance struct{ Node, Service string }

// well sorts behind every rank.
const well overview.Rank = 1 << 10

// row is a directory, and how much attention it needs.
type row struct {
	overview.Line
	rank  overview.Rank // of the worst thing about it, or well
	since time.Time     // when that was first seen
}

// lag is that of a replica, or of a primary's worst one.
func (r row) lag() api.Lag { return overview.WorstLag(r.Lag, r.Replicas) }

// State is the fold of what the site says and what happens in it.
type State struct {
	last    *Snapshot
	rows    []row // what needs attention first, each by name
	failure string
	failed  time.Time // since when the site does not answer; zero while it does

	lags    map[string]*series // of each directory, by name
	worst   series             // the greatest of all
	sampled time.Time
	since   map[string]time.Time // when a directory was first seen to need attention

	silent map[instance]time.Time
	turns  []events.LifecycleNoted // newest first
}

// NewState returns the state of a site that nothing was heard of.
func NewState(now time.Time) *State {
	return &State{
		failed: now, failure: "it was not asked yet",
		lags: map[string]*series{}, since: map[string]time.Time{}, silent: map[instance]time.Time{},
	}
}

// Heard takes what the site says now.
func (s *State) Heard(snapshot Snapshot) {
	s.last, s.failed, s.failure = &snapshot, time.Time{}, ""
	slot := snapshot.At.Truncate(sampleAge)
	passed := int(slot.Sub(s.sampled) / sampleAge)
	s.sampled = slot
	since, lags, worst := map[string]time.Time{}, make(map[string]*series, len(snapshot.Lines)), 0.0
	s.rows = make([]row, 0, len(snapshot.Lines))
	for _, l := range snapshot.Lines {
		r := row{Line: l, rank: well}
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
	s.since, s.lags = since, lags // nothing is kept of directories that are gone
	slices.SortStableFunc(s.rows, func(a, b row) int {
		return cmp.Or(cmp.Compare(a.rank, b.rank), strings.Compare(a.Directory, b.Directory))
	})
}

// Unanswered takes that the site did not answer, and why.
func (s *State) Unanswered(at time.Time, why string) {
	if s.failed.IsZero() {
		s.failed = at
	}
	s.failure = why
}

// Noted takes a turn that listeners are told of.
func (s *State) Noted(f events.LifecycleNoted) {
	s.turns = append([]events.LifecycleNoted{f}, s.turns[:min(len(s.turns), turnsMax-1)]...)
}

// Instance takes who came and who went.
func (s *State) Instance(fact events.Fact) {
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
	// samplesMax are kept of each series, one for each sampleAge: ten minutes.
	samplesMax = 120
	sampleAge  = 5 * time.Second
	// drawnMin is how many make a picture.
	drawnMin = 4
)

// series is a ring of samples, oldest first from next.
type series struct {
	samples [samplesMax]float32
	next, n int
}

func (s *series) add(v float64) {
	s.samples[s.next] = float32(v)
	s.next = (s.next + 1) % samplesMax
	s.n = min(s.n+1, samplesMax)
}

// advance takes what is seen so many sampleAges after the last sample, which stands for those in between.
func (s *series) advance(passed int, v float64) {
	if passed >= samplesMax {
		s.n = 0
	}
	for ; passed > 1 && s.n > 0; passed-- {
		s.add(float64(s.samples[(s.next+samplesMax-1)%samplesMax]))
	}
	if passed > 0 {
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

// chart draws a series so that a lag of floor seconds or more takes the whole height. A series
// of fewer than drawnMin samples has no picture.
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
	span := time.Duration(len(values)-1) * sampleAge
	return &Chart{
		Points: points.String(),
		Area:   left + "," + strconv.Itoa(chartHeight) + " " + points.String() + " " + strconv.Itoa(chartWidth) + "," + strconv.Itoa(chartHeight),
		Label:  fmt.Sprintf("lag over the last %s: at most %s, now %s", age(span), shortSeconds(float64(highest)), shortSeconds(float64(values[len(values)-1]))),
	}
}
