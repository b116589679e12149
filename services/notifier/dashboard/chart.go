package dashboard

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"tidemark/internal/base/quantity"
)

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
	latest  float32 // it may be newer than the last sample
}

func (s *series) add(v float64) {
	s.samples[s.next] = float32(v)
	s.next = (s.next + 1) % samplesMax
	s.n = min(s.n+1, samplesMax)
}

// advance records the measurement v. intervals is how many sample intervals have passed since the last sample. Each
// skipped interval is filled with a repeat of that last sample. If intervals is zero, v only becomes the latest value,
// and no sample is added.
func (s *series) advance(intervals int, v float64) {
	s.latest = float32(v)
	if intervals >= samplesMax { // all samples are too old
		s.n = 0
	}
	for ; intervals > 1 && s.n > 0; intervals-- {
		last := s.samples[(s.next+samplesMax-1)%samplesMax]
		s.add(float64(last))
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
	Points  string // of a polyline
	Area    string // of the polygon under it
	Label   string // what it shows, in words
	Caption string // the same, shorter
}

// chart draws the lag samples of a directory as a small SVG chart. The top of the chart is the highest sample or floor
// seconds, whichever is greater. It returns nil for fewer than drawnMin samples.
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
	for i, v := range values {
		x := float64(i) * chartWidth / float64(len(values)-1)
		y := (chartHeight - 2) - float64(v)/scale*(chartHeight-4) + 1
		if i > 0 {
			points.WriteByte(' ')
		}
		points.WriteString(strconv.FormatFloat(x, 'f', 1, 64) + "," + strconv.FormatFloat(y, 'f', 1, 64))
	}

	span := quantity.Spaced(float64(len(values)-1) * sampleInterval.Seconds())
	last := values[len(values)-1]
	bottomLeft := "0," + strconv.Itoa(chartHeight)
	bottomRight := strconv.Itoa(chartWidth) + "," + strconv.Itoa(chartHeight)
	return &Chart{
		Points:  points.String(),
		Area:    bottomLeft + " " + points.String() + " " + bottomRight,
		Caption: "Lag in the last " + span + ", peak " + quantity.Spaced(float64(max(highest, s.latest))),
		Label:   fmt.Sprintf("lag over the last %s: at most %s, now %s", span, quantity.Spaced(float64(highest)), quantity.Spaced(float64(last))),
	}
}
