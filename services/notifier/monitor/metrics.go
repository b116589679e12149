package monitor

import (
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"tidemark/internal/status/condition"
)

// collector exports the monitor's last assessment.
type collector struct {
	site string
	// last returns the problems that hold, and the Unix time of the last assessment that succeeded.
	last                   func() ([]finding, float64)
	each, count, succeeded *prometheus.Desc
}

func newCollector(site string, last func() ([]finding, float64)) collector {
	return collector{
		site: site, last: last,
		each: prometheus.NewDesc("tidemark_condition", "1 for each thing that needs attention, for at most 100 subjects of a condition.",
			[]string{"site", "condition", "severity", "subject", "pool", "directory"}, nil),
		count: prometheus.NewDesc("tidemark_conditions", "Subjects for which a condition holds.", []string{"site", "condition", "severity"}, nil),
		succeeded: prometheus.NewDesc("tidemark_conditions_assessed_timestamp_seconds", "When this notifier last assessed the site; 0: not yet.",
			[]string{"site"}, nil),
	}
}

// Describe implements [prometheus.Collector].
func (c collector) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{c.each, c.count, c.succeeded} {
		out <- d
	}
}

// Collect implements [prometheus.Collector].
func (c collector) Collect(out chan<- prometheus.Metric) {
	gauge := func(d *prometheus.Desc, value float64, labels ...string) {
		// NewConstMetric fails for a label that is not UTF-8. Such a subject gets no metric of its own, but is counted.
		all := append([]string{c.site}, labels...)
		if m, err := prometheus.NewConstMetric(d, prometheus.GaugeValue, value, all...); err == nil {
			out <- m
		}
	}
	holding, succeeded := c.last()
	counts := map[condition.Name]int{}
	for _, f := range holding {
		counts[f.Condition]++
		if counts[f.Condition] <= subjectsMax {
			pool, _, _ := strings.Cut(f.Directory, "/")
			gauge(c.each, 1, string(f.Condition), string(f.Severity), f.What, pool, f.Directory)
		}
	}
	for _, row := range condition.All() {
		if row.From != condition.Scrapes { // only Prometheus can detect a condition from Scrapes, so it gets no count here
			gauge(c.count, float64(counts[row.Name]), string(row.Name), string(row.Rank.Severity()))
		}
	}
	gauge(c.succeeded, succeeded)
}
