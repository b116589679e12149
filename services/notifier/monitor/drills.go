package monitor

import (
	"github.com/prometheus/client_golang/prometheus"

	"tidemark/internal/proto/api"
)

// drillCollector exports the drills of the last assessment that succeeded.
type drillCollector struct {
	last                                             func() []api.PlanDrills
	passed, ended, lastPassed, took, dataAge, clones *prometheus.Desc
}

func newDrillCollector(site string, last func() []api.PlanDrills) drillCollector {
	desc := func(name, help string) *prometheus.Desc {
		return prometheus.NewDesc(name, help, []string{"plan"}, prometheus.Labels{"site": site})
	}
	return drillCollector{
		last:       last,
		passed:     desc("tidemark_drill_passed", "1 if the plan's last drill passed, and 0 if it failed or never reported."),
		ended:      desc("tidemark_drill_ended_timestamp_seconds", "When the plan's last drill ended."),
		lastPassed: desc("tidemark_drill_passed_timestamp_seconds", "When a drill of the plan last passed; 0: never."),
		took:       desc("tidemark_drill_duration_seconds", "How long the plan's last drill took."),
		dataAge:    desc("tidemark_drill_data_age_seconds", "The age of the oldest data that a guest of the last drill started from."),
		clones:     desc("tidemark_drill_clones", "Clones that drills of the plan have made and not removed."),
	}
}

// Describe implements [prometheus.Collector].
func (c drillCollector) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{c.passed, c.ended, c.lastPassed, c.took, c.dataAge, c.clones} {
		out <- d
	}
}

// Collect implements [prometheus.Collector].
func (c drillCollector) Collect(out chan<- prometheus.Metric) {
	for _, p := range c.last() {
		values := map[*prometheus.Desc]float64{c.clones: float64(len(p.Clones)), c.lastPassed: p.LastPassed.Sub(0).Seconds()}
		if r := p.Last; r != nil {
			values[c.ended] = p.Ended.Sub(0).Seconds()
			values[c.took] = r.Seconds
			values[c.dataAge] = r.DataAgeSeconds
			values[c.passed] = 0
			if r.Passed {
				values[c.passed] = 1
			}
		}
		for d, value := range values {
			if m, err := prometheus.NewConstMetric(d, prometheus.GaugeValue, value, p.Plan); err == nil { // policy admits only names in UTF-8
				out <- m
			}
		}
	}
}
