package journal

import (
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/services/journal/internal/attach"
)

// metrics collects the metrics of the directories at each scrape.
type metrics struct {
	directories                                   func() []*directory
	ready, entries, bytes, unsafe, uncheckpointed *prometheus.Desc
	clients, refused, recovering                  *prometheus.Desc

	mu      sync.Mutex
	written map[events.DirectoryID]written
}

// written counts what was logged in an owned directory. Unlike a mark, it does not decrease when history is given up.
type written struct{ entries, bytes, seenEntries, seenBytes uint64 }

// next adds the growth of the history up to mark.
func (w written) next(mark events.Mark) written {
	if mark.Entries > w.seenEntries {
		w.entries += mark.Entries - w.seenEntries
	}
	if mark.Bytes > w.seenBytes {
		w.bytes += mark.Bytes - w.seenBytes
	}
	w.seenEntries, w.seenBytes = mark.Entries, mark.Bytes
	return w
}

// shownStates returns all states that a status can show.
func shownStates() []string {
	all := []string{"full", string(fault.NoQuorum)}
	for _, s := range []State{Closed, Opening, Replaying, Flushing, Ready, Importing, Stopping, Closing, Restarting, Failed, Fenced} {
		all = append(all, string(s))
	}
	return all
}

func newMetrics(reg prometheus.Registerer, directories func() []*directory, statuses func() []api.Standing) *metrics {
	desc := func(name, help string) *prometheus.Desc { return host.Desc(name, help, events.Master) }
	m := &metrics{
		directories:    directories,
		ready:          desc("tidemark_directory_ready", "1 while the directory takes requests at its primary."),
		entries:        desc("tidemark_journal_logged_entries_total", "Entries in the directory's history."),
		bytes:          desc("tidemark_journal_logged_bytes_total", "Bytes of entries in the directory's history."),
		unsafe:         desc("tidemark_journal_unsafe_bytes", "Bytes of entries that are logged and not yet synced."),
		uncheckpointed: desc("tidemark_journal_uncheckpointed_bytes", "Bytes of entries that a restart would replay."),
		clients:        host.Desc("tidemark_clients", "Gateways and programs that the directory knows, by state.", events.Master, "state"),
		refused:        desc("tidemark_clients_refused_requests", "Requests of the known clients that were refused; refused writes are in conflict images."),
		recovering:     desc("tidemark_directory_recovering", "1 while requests wait for clients that may have what the journal lacks."),
		written:        map[events.DirectoryID]written{},
	}
	if reg != nil {
		reg.MustRegister(m, host.NewMetrics(events.Master, shownStates(), statuses))
	}
	return m
}

// Describe implements [prometheus.Collector].
func (m *metrics) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{m.ready, m.entries, m.bytes, m.unsafe, m.uncheckpointed, m.clients, m.refused, m.recovering} {
		ch <- d
	}
}

// Collect implements [prometheus.Collector].
func (m *metrics) Collect(ch chan<- prometheus.Metric) {
	m.mu.Lock()
	defer m.mu.Unlock()
	held := map[events.DirectoryID]written{}
	for _, d := range m.directories() {
		before := m.written[d.dir.ID]
		held[d.dir.ID] = before
		l, err := d.current()
		if err != nil {
			ch <- prometheus.MustNewConstMetric(m.ready, prometheus.GaugeValue, 0, host.Labels(d.dir.Name)...)
			continue
		}
		ch <- prometheus.MustNewConstMetric(m.ready, prometheus.GaugeValue, 1, host.Labels(d.dir.Name)...)
		held[d.dir.ID] = m.collect(ch, d, l, before)
		m.collectClients(ch, d.dir.Name, l.clientServer)
	}
	m.written = held // drop the counters of released directories
}

func (m *metrics) collect(ch chan<- prometheus.Metric, d *directory, l *openDirectory, before written) written {
	marks, labels := l.Tail.Marks(), host.Labels(d.dir.Name)
	sum := before.next(marks.Logged)
	ch <- prometheus.MustNewConstMetric(m.entries, prometheus.CounterValue, float64(sum.entries), labels...)
	ch <- prometheus.MustNewConstMetric(m.bytes, prometheus.CounterValue, float64(sum.bytes), labels...)
	ch <- prometheus.MustNewConstMetric(m.unsafe, prometheus.GaugeValue, float64(marks.Logged.Bytes-min(marks.Safe.Bytes, marks.Logged.Bytes)), labels...)
	ch <- prometheus.MustNewConstMetric(m.uncheckpointed, prometheus.GaugeValue, float64(marks.Logged.Bytes-min(marks.Committed.Bytes, marks.Logged.Bytes)), labels...)
	return sum
}

func (m *metrics) collectClients(ch chan<- prometheus.Metric, name events.DirectoryName, r *attach.Server) {
	states := map[string]float64{api.ClientConnected: 0, api.ClientRecovering: 0, api.ClientDelayed: 0, api.ClientEvicted: 0, api.ClientStale: 0}
	var refused, recovering float64
	for _, c := range r.List() {
		states[c.State]++
		refused += float64(c.Refused)
	}
	if r.Recovering() {
		recovering = 1
	}
	for state, n := range states {
		ch <- prometheus.MustNewConstMetric(m.clients, prometheus.GaugeValue, n, host.Labels(name, state)...)
	}
	ch <- prometheus.MustNewConstMetric(m.refused, prometheus.GaugeValue, refused, host.Labels(name)...)
	ch <- prometheus.MustNewConstMetric(m.recovering, prometheus.GaugeValue, recovering, host.Labels(name)...)
}
