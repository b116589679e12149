package dashboard

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/quantity"
	"tidemark/services/notifier/dashboard/trend"
)

const (
	// graphSteps is about how many points a line has at most.
	graphSteps = 180
	// axisSteps is how many intervals a value axis has at most.
	axisSteps = 4
	// The axes of writes and of space span at least this, so that noise does not look like a change.
	writesFullScale = 4 << 10
	spaceFullScale  = 0.01 // of the free space
)

// period is a length of time that the graphs can show, and the distance of its labels.
type period struct {
	name         string
	length, tick time.Duration
}

func periods() []period {
	return []period{
		{"5m", 5 * time.Minute, time.Minute},
		{"15m", 15 * time.Minute, 3 * time.Minute},
		{"1h", time.Hour, 15 * time.Minute},
		{"6h", 6 * time.Hour, 90 * time.Minute},
		{"24h", trend.Retention, 6 * time.Hour},
	}
}

// choosePeriod returns the length of time that the graphs show: the period with the given name or, if the name is
// empty, the shortest period that covers all recorded samples in day. If no period fits, it returns the longest.
func choosePeriod(name string, day trend.Day, now time.Time) period {
	all := periods()
	for _, p := range all {
		showsAll := len(day) == 0 || now.Sub(time.UnixMilli(day[0].From)) <= p.length
		if p.name == name || (name == "" && showsAll) {
			return p
		}
	}
	return all[len(all)-1]
}

// Trends is the panel of graphs. Coordinates are percentages of a plot, from its top left.
type Trends struct {
	Periods     []PeriodLink
	Graphs      []Graph
	Times       []Tick
	RoleChanges []Tick
	HasGaps     bool
}

// PeriodLink selects the period of the graphs.
type PeriodLink struct {
	Text, Link string
	Current    bool
}

// Graph is a key figure and its past.
type Graph struct {
	Figure
	Ticks []Tick
	Lines []Line
	Gaps  []Gap
	Empty string // shown if there is no line
}

// Tick is a labelled place on an axis.
type Tick struct{ At, Text string }

// Line is a series as SVG paths. It has an area only above an axis that starts at zero.
type Line struct{ Class, Path, Area string }

// Gap is a time without values.
type Gap struct{ X, Width string }

// plot is the samples of a period.
type plot struct {
	period
	from, now time.Time
	samples   trend.Day
	began     int64 // the time before the first sample of all is no gap
}

// trends returns the graphs of lag, writes and free space for the period that the query selects. The heading of each
// graph has the current value.
func (s *State) trends(q Query, now time.Time) (t Trends) {
	p := plot{period: choosePeriod(q.Period, s.day, now), now: now, began: now.UnixMilli()}
	p.from = now.Add(-p.length)
	p.samples = s.day.Between(p.from, now, p.length/graphSteps)
	if len(s.day) > 0 {
		p.began = max(s.day[0].From, p.from.UnixMilli())
	}

	for _, other := range periods() {
		q.Period = other.name
		t.Periods = append(t.Periods, PeriodLink{Text: quantity.Spaced(other.length.Seconds()), Link: q.URL(q.Page) + "#trends", Current: other == p.period})
	}
	for at := p.from.Truncate(p.tick).Add(p.tick); !at.After(now); at = at.Add(p.tick) {
		t.Times = append(t.Times, Tick{At: coordinate(p.x(at.UnixMilli())), Text: at.UTC().Format("15:04")})
	}
	t.Graphs = []Graph{s.lagGraph(p), s.writesGraph(p), s.spaceGraph(p)}
	t.RoleChanges = p.roleChanges(s.recent)
	t.HasGaps = slices.ContainsFunc(t.Graphs, func(g Graph) bool { return len(g.Gaps) > 0 })
	return t
}

func (s *State) lagGraph(p plot) Graph {
	_, peak := p.extremes(trend.Lag)
	g := p.draw(s.lagFigure(), secondsAxis(max(peak, 1)), trend.Lag)
	if len(s.last.Map.Peers) == 0 {
		g.Empty = "Nothing is mirrored"
		g.Gaps = nil
	}
	return g
}

// writesGraph returns the graph of the bytes per second that are written at this site. If peers have sent anything in
// the period, a second line shows that rate. The heading has the rates of the last sample, if that sample is recent.
func (s *State) writesGraph(p plot) Graph {
	f := Figure{Name: "Writes", Value: none}
	if n := len(s.day); n > 0 && p.now.Sub(time.UnixMilli(s.day[n-1].To)) <= trend.PauseMax {
		last := s.day[n-1]
		if rate, known := last.Value(trend.Written); known {
			f.Value = size(uint64(rate)) + "/s"
		}
		if rate, known := last.Value(trend.Received); known && len(s.last.Map.Peers) > 0 {
			f.More = size(uint64(rate)) + "/s from peers"
		}
	}

	series := []trend.Series{trend.Written}
	if _, peak := p.extremes(trend.Received); peak > 0 {
		series = append(series, trend.Received)
	}
	_, peak := p.extremes(series...)
	return p.draw(f, bytesAxis(0, max(peak, writesFullScale), "/s"), series...)
}

func (s *State) spaceGraph(p plot) Graph {
	low, high := p.extremes(trend.Free)
	high = max(high, 1<<20)
	low = min(low, high*(1-spaceFullScale))
	return p.draw(freeSpace(s.last.Reports.Disks), bytesAxis(low, high, ""), trend.Free)
}

// extremes returns the least and the greatest value that the given series have in the plotted samples, or zeroes if
// they have no known value.
func (p plot) extremes(series ...trend.Series) (low, high float64) {
	low = math.Inf(1)
	for _, s := range p.samples {
		for _, of := range series {
			if v, known := s.Value(of); known {
				low = min(low, v)
				high = max(high, v)
			}
		}
	}
	return min(low, high), high
}

// x returns the place of a time, given in Unix milliseconds, in percent of the plot's width.
func (p plot) x(at int64) float64 {
	return 100 * float64(at-p.from.UnixMilli()) / float64(p.length.Milliseconds())
}

func coordinate(v float64) string { return strconv.FormatFloat(v, 'f', 1, 64) }

// draw returns a graph with the heading f, the value axis a, and a line for each series. It marks as gaps the times in
// which the first series has no values.
func (p plot) draw(f Figure, a axis, series ...trend.Series) Graph {
	g := Graph{Figure: f, Gaps: p.gaps(series[0]), Empty: "Nothing is recorded yet"}
	for _, of := range series {
		if l := p.line(of, a); l.Path != "" {
			g.Lines = append(g.Lines, l)
			g.Ticks = a.ticks()
		}
	}
	return g
}

// runs returns the plotted samples that have a value for a series, grouped into stretches without a gap in time.
func (p plot) runs(of trend.Series) (all []trend.Day) {
	var end int64
	for _, s := range p.samples {
		if _, known := s.Value(of); !known {
			continue
		}
		if all == nil || s.From != end {
			all = append(all, nil)
		}
		all[len(all)-1] = append(all[len(all)-1], s)
		end = s.To
	}
	return all
}

// line draws a series as SVG paths on the value axis a. The line is interrupted wherever the series has no values. If
// the axis starts at zero, the area under the line is drawn too.
func (p plot) line(of trend.Series, a axis) Line {
	var path, area strings.Builder
	for _, run := range p.runs(of) {
		start := path.Len()
		fmt.Fprintf(&path, "M%.1f,%.1f", p.x(run[0].From), a.y(run[0].Values[of]))
		for _, s := range run {
			fmt.Fprintf(&path, " %.1f,%.1f", p.x(s.To), a.y(s.Values[of]))
		}
		if a.first == 0 { // the area is the same piece, closed along the bottom of the plot
			piece := path.String()[start:]
			fmt.Fprintf(&area, "%sV100H%.1fZ", piece, p.x(run[0].From))
		}
	}

	class := "own"
	if of == trend.Received {
		class = "received"
	}
	return Line{Class: class, Path: path.String(), Area: area.String()}
}

// gaps returns the times in which a series has no values.
func (p plot) gaps(of trend.Series) (all []Gap) {
	const widthMin = 0.4 // so that a restart is visible in a whole day
	end := p.began
	add := func(to int64) {
		width := max(widthMin, p.x(to)-p.x(end))
		all = append(all, Gap{X: coordinate(p.x(end)), Width: coordinate(width)})
	}
	for _, run := range p.runs(of) {
		if run[0].From > end {
			add(run[0].From)
		}
		end = run[len(run)-1].To
	}

	// The time since the last value is no gap while the next sample can still cover it.
	nextIsOverdue := p.now.Sub(time.UnixMilli(end)) > trend.PauseMax
	laterSampleLacksValue := len(p.samples) > 0 && p.samples[len(p.samples)-1].To > end
	if nextIsOverdue || laterSampleLacksValue {
		add(p.now.UnixMilli())
	}
	return all
}

// roleChanges returns the marks on the graphs' time axis for the promotions and demotions among the recent events. An
// event that is very close to the previous mark gets no mark, because one fail-over changes the roles of many
// directories at almost the same time.
func (p plot) roleChanges(recent []events.LifecycleNoted) (all []Tick) {
	const distanceMin = 3.0
	last := -distanceMin
	for i := range recent {
		f := &recent[i]
		if f.What != events.Promoted && f.What != events.Demoted {
			continue
		}
		x := p.x(f.At.Time().UnixMilli())
		if x >= last+distanceMin && x <= 100 {
			all = append(all, Tick{At: coordinate(x), Text: string(f.What) + " at " + clock(f.At, p.now)})
			last = x
		}
	}
	return all
}

// axis has a label at each multiple of step, from first to last.
type axis struct {
	first, last int
	step, unit  float64
	suffix      string
}

// newAxis returns a graph's value axis that covers the range from low to high, where high must exceed low. Its labels
// are round numbers of a unit, followed by suffix. For example, for values in seconds, unit 60 and suffix " min" give
// labels in minutes.
func newAxis(low, high, unit float64, suffix string) axis {
	// Try steps of 1, 2 and 5 times a power of ten, from small to large, until few enough of them span the range.
	smallestStep := (high - low) / unit / axisSteps
	for power := math.Pow(10, math.Floor(math.Log10(smallestStep))); ; power *= 10 {
		for _, factor := range []float64{1, 2, 5} {
			step := factor * power * unit
			a := axis{first: int(low / step), last: int(math.Ceil(high / step)), step: step, unit: unit, suffix: suffix}
			if a.last-a.first <= axisSteps {
				return a
			}
		}
	}
}

func secondsAxis(high float64) axis {
	switch {
	case high > 2*time.Hour.Seconds():
		return newAxis(0, high, time.Hour.Seconds(), " h")
	case high > 2*time.Minute.Seconds():
		return newAxis(0, high, time.Minute.Seconds(), " min")
	}
	return newAxis(0, high, 1, " s")
}

// bytesAxis returns a graph's value axis for the bytes from low to high. Its labels use the largest binary unit (KiB,
// MiB and so on) that high reaches, so high must be at least 1 KiB. The text per, such as "/s", is appended to the
// unit.
func bytesAxis(low, high float64, per string) axis {
	const prefixes = "KMGTPE"
	n := min(int(math.Log2(high))/10, len(prefixes)) // the unit is 1024 to the power of n
	unit := math.Exp2(float64(10 * n))
	return newAxis(low, high, unit, " "+prefixes[n-1:n]+"iB"+per)
}

// y returns the place of a value, in percent of the plot's height from its top.
func (a axis) y(v float64) float64 {
	return 100 * max(0, float64(a.last)-v/a.step) / float64(a.last-a.first)
}

func (a axis) ticks() (all []Tick) {
	for i := a.first; i <= a.last; i++ {
		v := float64(i) * a.step
		label := "0"
		if i > 0 {
			label = strconv.FormatFloat(v/a.unit, 'g', 6, 64) + a.suffix
		}
		all = append(all, Tick{coordinate(a.y(v)), label})
	}
	return all
}
