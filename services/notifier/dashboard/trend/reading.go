package trend

import (
	"math"
	"time"

	"tidemark/events"
	"tidemark/internal/status/overview"
)

// PauseMax is the longest time between two readings that is no gap. The monitor pauses for at most half of it.
const PauseMax = 30 * time.Second

// Reading is what one assessment says. A value that is not known is NaN.
type Reading struct {
	at        int64
	lag, free float64
	logged    map[counter]float64
}

// counter names a host's count of logged bytes, which starts again with its process.
type counter struct{ node, service, incarnation string }

// Read takes from a survey of the site the values that the graphs need: the worst lag of a replica, the least free
// space of a node, and how many bytes each service has logged so far. A brief survey is enough.
func Read(s overview.Survey) Reading {
	r := Reading{at: s.At.UnixMilli(), lag: math.NaN(), free: math.NaN(), logged: map[counter]float64{}}
	if replicas := overview.TotalProtection(s.Protection()).Replica; replicas.Have > 0 {
		r.lag = replicas.OldestSeconds
	}
	for _, d := range s.Reports.Disks {
		if free := float64(d.FreeBytes); math.IsNaN(r.free) || free < r.free {
			r.free = free
		}
	}
	for _, i := range s.Map.Site.Instances {
		c := counter{i.Node, i.Service, i.Incarnation}
		r.logged[c] = math.NaN()
		if bytes, counted := s.Reports.Logged[[2]string{i.Node, i.Service}]; counted {
			r.logged[c] = float64(bytes)
		}
	}
	return r
}

// Since returns the graphs' sample for the time from an earlier reading to r. It returns false if the readings are out
// of order or more than [PauseMax] apart, which leaves a gap in the graphs.
func (r Reading) Since(earlier Reading) (Sample, bool) {
	if r.at <= earlier.at || r.at-earlier.at > PauseMax.Milliseconds() {
		return Sample{}, false
	}
	values := [seriesCount]float64{
		Lag:      r.lag,
		Written:  r.rate(earlier, events.ServiceJournal),
		Received: r.rate(earlier, events.ServiceReplayer),
		Free:     r.free,
	}
	return Sample{From: earlier.at, To: r.at, Values: values}, true
}

// rate returns how many bytes per second a service has logged on all nodes together, between an earlier reading and r.
// The result is NaN unless every instance of the service has reported its byte count in both readings, because a
// partial sum would look like a drop in the rate.
func (r Reading) rate(earlier Reading, service string) float64 {
	sum := 0.0
	for c, bytes := range r.logged {
		switch before, known := earlier.logged[c]; {
		case c.service != service:
		case !known || bytes < before:
			return math.NaN()
		default:
			sum += bytes - before
		}
	}
	return 1000 * sum / float64(r.at-earlier.at)
}
