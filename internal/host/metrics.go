package host

import (
	"iter"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// Metrics exports the metrics of every directory that a service hosts, in any role. They are computed from local state
// at each scrape, so those of a released directory disappear.
type Metrics struct {
	statuses   func() []api.ReportedStatus
	blocks     blockMetrics
	gauges     []Gauges
	readErrors *prometheus.Desc

	mu     sync.Mutex
	failed map[events.DirectoryID]failedReads
}

// Gauges are metrics that are computed from a directory's status.
type Gauges struct {
	Descs   []*prometheus.Desc // from [Desc]
	Collect func(*api.Status, SetGauge)
}

// SetGauge exports a value for the directory that is being collected. labels are those beyond the common ones.
type SetGauge func(d *prometheus.Desc, value float64, labels ...string)

// failedReads counts reads that have failed, over all openings of a copy.
type failedReads struct{ total, seen uint64 }

// next returns the counts updated with now, the open copy's current count. A reopened copy counts from zero.
func (f failedReads) next(now uint64) failedReads {
	if now < f.seen {
		f.seen = 0
	}
	return failedReads{total: f.total + now - f.seen, seen: now}
}

// directoryLabels returns the labels of every directory metric. The directory's name includes the pool, as in commands.
func directoryLabels() []string { return []string{"pool", "directory"} }

// Desc describes a metric of a directory. labels follow the common labels.
func Desc(name, help string, role events.Role, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc(name, help, append(directoryLabels(), labels...), prometheus.Labels{"role": string(role)})
}

// Labels returns the values of a directory's labels.
func Labels(name events.DirectoryName, more ...string) []string {
	return append([]string{name.Pool, name.String()}, more...)
}

// NewMetrics returns the collector for the directories hosted in one role. states lists their possible states.
func NewMetrics(role events.Role, states []string, statuses func() []api.ReportedStatus, features ...Gauges) *Metrics {
	return &Metrics{
		statuses: statuses, blocks: newBlockMetrics(role), failed: map[events.DirectoryID]failedReads{},
		gauges:     append(features, copyGauges(role, states), replicaGauges(role), scheduleGauges(role)),
		readErrors: Desc("tidemark_read_errors_total", "Reads of the files of this node's copy that have failed.", role),
	}
}

// Describe implements [prometheus.Collector].
func (m *Metrics) Describe(ch chan<- *prometheus.Desc) {
	m.blocks.Describe(ch)
	ch <- m.readErrors
	for _, g := range m.gauges {
		for _, d := range g.Descs {
			ch <- d
		}
	}
}

// Collect implements [prometheus.Collector].
func (m *Metrics) Collect(ch chan<- prometheus.Metric) {
	m.mu.Lock()
	defer m.mu.Unlock()
	failed := map[events.DirectoryID]failedReads{}
	for _, s := range m.statuses() {
		failed[s.ID] = m.failed[s.ID].next(s.ReadErrors)
		m.collect(ch, s, failed[s.ID].total)
	}
	m.failed = failed // drops the counts of released directories
}

func (m *Metrics) collect(ch chan<- prometheus.Metric, s api.ReportedStatus, readErrors uint64) {
	name, err := events.ParseDirectory(s.Name)
	if err != nil {
		return // no hosted directory has such a name
	}
	gauge := func(d *prometheus.Desc, v float64, more ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, Labels(name, more...)...)
	}
	ch <- prometheus.MustNewConstMetric(m.readErrors, prometheus.CounterValue, float64(readErrors), Labels(name)...)
	m.blocks.collect(ch, name, s.BadBlocks)
	for _, g := range m.gauges {
		g.Collect(&s.Status, gauge)
	}
}

// blockMetrics are the metrics that every copy has, also a standby.
type blockMetrics struct{ damaged, repaired *prometheus.Desc }

func newBlockMetrics(role events.Role) blockMetrics {
	return blockMetrics{
		damaged:  Desc("tidemark_damaged_blocks", "Blocks of this node's copy that are known to be bad or unreadable.", role),
		repaired: Desc("tidemark_repaired_blocks_total", "Blocks of this node's copy that were repaired from another copy.", role),
	}
}

// Describe implements [prometheus.Collector].
func (m blockMetrics) Describe(ch chan<- *prometheus.Desc) {
	ch <- m.damaged
	ch <- m.repaired
}

func (m blockMetrics) collect(ch chan<- prometheus.Metric, name events.DirectoryName, b api.BadBlocks) {
	ch <- prometheus.MustNewConstMetric(m.damaged, prometheus.GaugeValue, float64(b.DamagedBlocks), Labels(name)...)
	ch <- prometheus.MustNewConstMetric(m.repaired, prometheus.CounterValue, float64(b.RepairedBlocks), Labels(name)...)
}

// standbyMetrics exports the damaged and repaired blocks of a node's standbys.
type standbyMetrics struct {
	blockMetrics
	standbys iter.Seq2[*Directory, api.BadBlocks]
}

// NewStandbyMetrics returns the collector for a node's standbys. Their role is "standby", whatever their seats'.
func NewStandbyMetrics(standbys iter.Seq2[*Directory, api.BadBlocks]) prometheus.Collector {
	return standbyMetrics{newBlockMetrics("standby"), standbys}
}

// Collect implements [prometheus.Collector].
func (m standbyMetrics) Collect(ch chan<- prometheus.Metric) {
	for d, blocks := range m.standbys {
		m.collect(ch, d.Name, blocks)
	}
}

func gaugeOf(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// copyGauges returns the metrics of a copy and its journal.
func copyGauges(role events.Role, states []string) Gauges {
	state := Desc("tidemark_directory_state",
		"1 for the state that the directory is in at this node, 0 for the others that it could be in.", role, "state")
	split := Desc("tidemark_split_brain", "1 while the history here and another site's have diverged, or both are primary.", role)
	applied := Desc("tidemark_last_applied_timestamp_seconds",
		"When the newest entry that this copy has applied was written at its primary.", role)
	bytes := Desc("tidemark_journal_bytes", "Bytes that the directory's journal takes at this site.", role)
	limit := Desc("tidemark_journal_limit_bytes", "Bytes that the directory's journal may take; 0: there is no limit.", role)
	journalSpan := Desc("tidemark_history_seconds", "How far back the directory's journal reaches at this site.", role)
	quarantined := Desc("tidemark_images_aside",
		"Images of the directory that are quarantined at this node, because an entry can never be applied to them here.", role)

	descs := []*prometheus.Desc{state, split, applied, bytes, limit, journalSpan, quarantined}
	return Gauges{Descs: descs, Collect: func(s *api.Status, gauge SetGauge) {
		for _, one := range states {
			gauge(state, gaugeOf(one == s.State), one)
		}
		gauge(split, gaugeOf(s.Split != nil || s.State == "split_brain"))
		gauge(applied, float64(s.Applied.Time)/float64(time.Second))
		gauge(bytes, float64(s.Bytes))
		gauge(limit, float64(s.BytesLimit))
		span := 0.0
		if s.Since != 0 {
			span = max(0, time.Since(s.Since.Time()).Seconds())
		}
		gauge(journalSpan, span)
		gauge(quarantined, float64(len(s.Quarantined)))
	}}
}

// replicaGauges returns a primary's metrics about its replicas.
func replicaGauges(role events.Role) Gauges {
	missing := Desc("tidemark_replica_missing", "1 while the directory's pool is mirrored and no site follows the directory.", role)
	state := Desc("tidemark_replica_state", "1 for the state in which the primary sees a replica, 0 for the others.", role, "replica", "state")
	silent := Desc("tidemark_replica_unheard_seconds",
		"How long the primary has had no contact with a replica; 0 while it has.", role, "replica")
	seconds := Desc("tidemark_replica_lag_seconds", "Age of the oldest entry that a replica has not committed.", role, "replica")
	bytes := Desc("tidemark_replica_lag_bytes", "Bytes of entries that a replica has not committed.", role, "replica")
	synchronous := Desc("tidemark_synchronous_state", "1 for the state that a synchronous directory is in, 0 for the others.", role, "state")

	descs := []*prometheus.Desc{missing, state, silent, seconds, bytes, synchronous}
	return Gauges{Descs: descs, Collect: func(s *api.Status, gauge SetGauge) {
		if s.Role != events.Master {
			return
		}
		gauge(missing, gaugeOf(s.Missing()))
		if s.Synchronous != nil {
			for _, one := range api.SynchronyStates() {
				gauge(synchronous, gaugeOf(one == s.Synchronous.State), string(one))
			}
		}
		for _, r := range s.Replicas {
			for _, one := range api.ReplicaStates() {
				gauge(state, gaugeOf(one == r.State), r.Site, string(one))
			}
			gauge(silent, r.SilentFor, r.Site)
			gauge(seconds, r.Seconds, r.Site)
			gauge(bytes, float64(r.Bytes), r.Site)
		}
	}}
}

// scheduleGauges returns the metrics of the schedules in a journal.
func scheduleGauges(role events.Role) Gauges {
	taken := Desc("tidemark_schedule_last_snapshot_timestamp_seconds",
		"When the newest snapshot of a schedule was taken; 0: it has none.", role, "schedule")
	age := Desc("tidemark_schedule_last_snapshot_age_seconds",
		"Age of the newest snapshot of a schedule; absent while it has none.", role, "schedule")
	snapshots := Desc("tidemark_schedule_snapshots",
		"Snapshots of the directory that a schedule has taken, and that still exist.", role, "schedule")

	return Gauges{Descs: []*prometheus.Desc{taken, age, snapshots}, Collect: func(s *api.Status, gauge SetGauge) {
		for _, one := range s.Schedules {
			if one.BackupOnly { // it takes no snapshots
				continue
			}
			gauge(taken, float64(one.LastTaken)/float64(time.Second), one.Name)
			gauge(snapshots, float64(one.Snapshots), one.Name)
			if one.Snapshots > 0 && !one.AgeUnknown {
				gauge(age, one.AgeSeconds, one.Name)
			}
		}
	}}
}
