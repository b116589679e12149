package notifier

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tidemark/events"
	"tidemark/internal/status/overview"
	"tidemark/internal/stream/bus"
)

type metrics struct {
	instances  prometheus.Gauge
	waiting    prometheus.Gauge
	sent       prometheus.Counter
	retries    prometheus.Counter
	malformed  prometheus.Counter
	unreadable prometheus.Counter
}

// newMetrics registers the service's metrics; r may be nil.
func newMetrics(r prometheus.Registerer) *metrics {
	gauge := func(name, help string) prometheus.Gauge {
		return prometheus.NewGauge(prometheus.GaugeOpts{Namespace: "tidemark", Subsystem: "notifier", Name: name, Help: help})
	}
	counter := func(name, help string) prometheus.Counter {
		return prometheus.NewCounter(prometheus.CounterOpts{Namespace: "tidemark", Subsystem: "notifier", Name: name, Help: help})
	}
	m := &metrics{
		instances:  gauge("instances", "Instances that are alive."),
		waiting:    gauge("waiting_directories", "Directories with requests that are not acknowledged."),
		sent:       counter("requests_sent_total", "Deliveries of acquire and release requests, repeated ones included."),
		retries:    counter("retries_total", "Deliveries that got no usable answer."),
		malformed:  counter("malformed_total", "Invalid heartbeats and replies."),
		unreadable: counter("unreadable_total", "Messages of streams that could not be read and were skipped."),
	}
	if r != nil {
		r.MustRegister(m.instances, m.waiting, m.sent, m.retries, m.malformed, m.unreadable)
	}
	return m
}

// silenceCollector reports at each scrape which instances are silent.
type silenceCollector struct {
	service *Service
	silent  *prometheus.Desc
}

func newSilenceCollector(s *Service) silenceCollector {
	silent := prometheus.NewDesc("tidemark_notifier_instance_silent",
		"1 for a service of a node that went silent and has not returned, for a week; 0 for one that is alive.",
		[]string{"node", "service"}, nil)
	return silenceCollector{service: s, silent: silent}
}

// Describe implements [prometheus.Collector].
func (c silenceCollector) Describe(out chan<- *prometheus.Desc) { out <- c.silent }

// Collect implements [prometheus.Collector].
func (c silenceCollector) Collect(out chan<- prometheus.Metric) {
	now := events.InstantOf(time.Now())
	c.service.mu.Lock()
	defer c.service.mu.Unlock()
	for k, i := range c.service.state.Instances {
		recentlySilent := i.Silent != 0 && now.Sub(i.Silent) < overview.SilenceRetention
		silent := 0.0
		switch {
		case i.Alive:
		case recentlySilent && !c.service.removed[k.Node]:
			silent = 1
		default:
			continue // it left cleanly, was removed, or fell silent long ago
		}
		out <- prometheus.MustNewConstMetric(c.silent, prometheus.GaugeValue, silent, k.Node, k.Service)
	}
}

// followRemovals records the nodes that were removed from the site, which are not reported as silent. It has a fold of
// its own, because only the metrics depend on it.
func (s *Service) followRemovals(ctx context.Context) error {
	fold := bus.NewFold(s.bus, &s.mu, bus.FoldConfig{Recovery: bus.Skip, Quiet: true, Log: s.log})
	return fold.Follow(ctx, bus.Source{Stream: events.StreamPools, Evolve: func(seq uint64, fact events.Fact) {
		for _, fact := range events.Expand(seq, fact) {
			if f, ok := fact.(*events.NodeRetired); ok {
				s.removed[f.Node] = true
			}
		}
	}})
}
