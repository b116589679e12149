package dashboard

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"tidemark/events"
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

// choosePeriod returns the named period or, without a name, the shortest that shows all samples.
func choosePeriod(name string, day trend.Day, now time.Time) (p period) {
	for _, p = range periods() {
		if p.name == name || (name == "" && (len(day) == 0 || now.Sub(time.UnixMilli(day[0].From)) <= p.length)) {
			break
		}
	}
	return p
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

// trends draws the graphs. Their headings have the values of the last poll, like the rest of the page.
func (s *State) trends(q Query, now time.Time) (t Trends) {
	p := plot{period: choosePeriod(q.Period, s.day, now), now: now, began: now.UnixMilli()}
	p.from = now.Add(-p.length)
	p.samples = s.day.Between(p.from, now, p.length/graphSteps)
	if len(s.day) > 0 {
		p.began = max(s.day[0].From, p.from.UnixMilli())
	}
	for _, other := range periods() {
		q.Period = other.name
		t.Periods = append(t.Periods, PeriodLink{age(other.length), q.URL(q.Page) + "#trends", other == p.period})
	}
	for at := p.from.Truncate(p.tick).Add(p.tick); !at.After(now); at = at.Add(p.tick) {
		t.Times = append(t.Times, Tick{coordinate(p.x(at.UnixMilli())), at.UTC().Format("15:04")})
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

func (s *State) writesGraph(p plot) Graph {
	f := Figure{Name: "Writes", Value: none}
	if n := len(s.day); n > 0 && p.now.Sub(time.UnixMilli(s.day[n-1].To)) <= trend.PauseMax {
		if rate, known := s.day[n-1].Value(trend.Written); known {
			f.Value = size(uint64(rate)) + "/s"
		}
		if rate, known := s.day[n-1].Value(trend.Received); known && len(s.last.Map.Peers) > 0 {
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
	return p.draw(freeSpace(s.last.Reports.Disks), bytesAxis(min(low, high*(1-spaceFullScale)), high, ""), trend.Free)
}

// extremes returns the least and the greatest known value, or zeroes.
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

func (p plot) x(at int64) float64 {
	return 100 * float64(at-p.from.UnixMilli()) / float64(p.length.Milliseconds())
}

func coordinate(v float64) string { return strconv.FormatFloat(v, 'f', 1, 64) }

// draw returns a graph with the gaps of its first series.
func (p plot) draw(f Figure, a axis, series ...trend.Series) Graph {
	g := Graph{Figure: f, Gaps: p.gaps(series[0]), Empty: "Nothing is recorded yet"}
	for _, of := range series {
		if l := p.line(of, a); l.Path != "" {
			g.Lines, g.Ticks = append(g.Lines, l), a.ticks()
		}
	}
	return g
}

// runs splits the samples that know a value at the gaps.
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

func (p plot) line(of trend.Series, a axis) Line {
	var path, area strings.Builder
	for _, run := range p.runs(of) {
		start := path.Len()
		fmt.Fprintf(&path, "M%.1f,%.1f", p.x(run[0].From), a.y(run[0].Values[of]))
		for _, s := range run {
			fmt.Fprintf(&path, " %.1f,%.1f", p.x(s.To), a.y(s.Values[of]))
		}
		if a.first == 0 {
			fmt.Fprintf(&area, "%sV100H%.1fZ", path.String()[start:], p.x(run[0].From))
		}
	}
	if of == trend.Received {
		return Line{"received", path.String(), area.String()}
	}
	return Line{"own", path.String(), area.String()}
}

func (p plot) gaps(of trend.Series) (all []Gap) {
	const widthMin = 0.4 // a restart is visible in a whole day
	end := p.began
	add := func(to int64) {
		all = append(all, Gap{coordinate(p.x(end)), coordinate(max(widthMin, p.x(to)-p.x(end)))})
	}
	for _, run := range p.runs(of) {
		if run[0].From > end {
			add(run[0].From)
		}
		end = run[len(run)-1].To
	}
	// The time since the last sample is no gap while the next can still cover it.
	if n := len(p.samples); p.now.Sub(time.UnixMilli(end)) > trend.PauseMax || (n > 0 && p.samples[n-1].To > end) {
		add(p.now.UnixMilli())
	}
	return all
}

// roleChanges marks promotions and demotions. Those of one fail-over are too close for a mark each.
func (p plot) roleChanges(recent []events.LifecycleNoted) (all []Tick) {
	const distanceMin = 3.0
	last := -distanceMin
	for i := range recent {
		f := &recent[i]
		if x := p.x(f.At.Time().UnixMilli()); (f.What == events.Promoted || f.What == events.Demoted) && x >= last+distanceMin && x <= 100 {
			all = append(all, Tick{coordinate(x), string(f.What) + " at " + clock(f.At, p.now)})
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

// newAxis returns an axis from at most low to at least high, which must be greater, with labels that are round in a unit.
func newAxis(low, high, unit float64, suffix string) axis {
	for power := math.Pow(10, math.Floor(math.Log10((high-low)/unit/axisSteps))); ; power *= 10 {
		for _, factor := range []float64{1, 2, 5} {
			step := factor * power * unit
			if a := (axis{int(low / step), int(math.Ceil(high / step)), step, unit, suffix}); a.last-a.first <= axisSteps {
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

// bytesAxis needs a high of at least 1 KiB.
func bytesAxis(low, high float64, per string) axis {
	const prefixes = "KMGTPE"
	n := min(int(math.Log2(high))/10, len(prefixes))
	return newAxis(low, high, math.Exp2(float64(10*n)), " "+prefixes[n-1:n]+"iB"+per)
}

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
