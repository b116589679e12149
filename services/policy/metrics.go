package policy

import (
	"github.com/prometheus/client_golang/prometheus"

	"tidemark/events"
	"tidemark/services/policy/internal/state"
)

type metrics struct {
	published   *prometheus.CounterVec
	overtaken   prometheus.Counter
	unreadable  prometheus.Counter
	joinsDenied prometheus.Counter
}

func newMetrics() *metrics {
	opts := func(name, help string) prometheus.CounterOpts {
		return prometheus.CounterOpts{Namespace: "tidemark", Subsystem: "policy", Name: name, Help: help}
	}
	return &metrics{
		published:   prometheus.NewCounterVec(opts("facts_total", "Facts published, by kind."), []string{"kind"}),
		overtaken:   prometheus.NewCounter(opts("overtaken_total", "Publications that lost to another writer and were decided again.")),
		unreadable:  prometheus.NewCounter(opts("unreadable_total", "Messages of streams that could not be read and were skipped.")),
		joinsDenied: prometheus.NewCounter(opts("joins_denied_total", "Joins with a token that were denied.")),
	}
}

// stateCollector computes its gauges at each scrape. A directory's state depends on the clock as well as on facts, so
// there is no event at which a gauge could be updated.
type stateCollector struct {
	states                       *prometheus.Desc
	mirrored, directories, peers *prometheus.Desc
	copies, bytes                *prometheus.Desc
	quorums, seats               *prometheus.Desc
	count                        func() state.Counts
	quorumLost                   func() bool
}

func newStateCollector(count func() state.Counts, quorumLost func() bool) stateCollector {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc(prometheus.BuildFQName("tidemark", "policy", name), help, labels, nil)
	}
	return stateCollector{
		states:      desc("directories", "Directories in the map, by state.", "state"),
		mirrored:    desc("pool_mirrored", "1 while the pool is mirrored, else 0.", "pool"),
		directories: desc("pool_directories", "Directories in the pool.", "pool"),
		peers:       desc("pool_peers", "Sites that share the pool.", "pool"),
		copies:      desc("old_copies", "Copies that the node keeps of directories that have left it.", "node"),
		bytes:       desc("old_copies_bytes", "About how many bytes those copies take, as last reported by the node.", "node"),
		quorums:     desc("quorums", "Directories with copies at several nodes, by the outcome of their masters.", "outcome"),
		seats:       desc("copies", "Copies of those directories, the owners' too, by state.", "state"),
		count:       count,
		quorumLost:  quorumLost,
	}
}

// Describe implements [prometheus.Collector].
func (c stateCollector) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{c.states, c.mirrored, c.directories, c.peers, c.copies, c.bytes, c.quorums, c.seats} {
		out <- d
	}
}

// Collect implements [prometheus.Collector].
func (c stateCollector) Collect(out chan<- prometheus.Metric) {
	counts := c.count()
	// Without a quorum, the state is no longer updated, so its outcomes are stale. No directory can be written then, so
	// all of them count as having no quorum.
	if c.quorumLost() {
		all := 0
		for outcome, n := range counts.Outcomes {
			all += n
			counts.Outcomes[outcome] = 0
		}
		counts.Outcomes[string(events.OutcomeNoQuorum)] = all
	}
	gauge := func(d *prometheus.Desc, n int, label string) {
		out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, float64(n), label)
	}
	for st, n := range counts.States {
		gauge(c.states, n, st)
	}
	for outcome, n := range counts.Outcomes {
		gauge(c.quorums, n, outcome)
	}
	for st, n := range counts.Seats {
		gauge(c.seats, n, st)
	}
	for node, old := range counts.Old {
		gauge(c.copies, old.Copies, node)
		gauge(c.bytes, int(old.Bytes), node)
	}
	for _, p := range counts.Pools {
		mirrored := 0
		if p.Mirroring {
			mirrored = 1
		}
		gauge(c.mirrored, mirrored, p.Pool)
		gauge(c.directories, p.Directories, p.Pool)
		gauge(c.peers, p.Peers, p.Pool)
	}
}
