package replayer

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tidemark/events"
	"tidemark/internal/host"
	"tidemark/services/replayer/internal/follow"
	"tidemark/services/replayer/internal/mirror"
)

// metrics reads the followers' state on each scrape.
type metrics struct {
	followers                                      func() []*mirror.Follower
	seconds, bytes, entries, silent, target, delay *prometheus.Desc
	mismatches, damaged, verifiedTime              *prometheus.Desc
}

func registerMetrics(reg prometheus.Registerer, s *Service) {
	desc := func(name, help string) *prometheus.Desc { return host.Desc(name, help, events.Slave) }
	m := &metrics{
		followers: s.followers.All,
		seconds: desc("tidemark_replication_lag_seconds",
			"How long this copy has lagged its primary; it grows while the primary is silent."),
		bytes: desc("tidemark_replication_backlog_bytes",
			"Bytes of entries that the primary had when it was heard last and this copy lacks."),
		entries: desc("tidemark_replication_backlog_entries",
			"Entries that the primary had when it was heard last and this copy lacks."),
		silent: desc("tidemark_replication_unheard_seconds",
			"For how long the primary was not heard, if that is longer than it should be; else 0."),
		target: desc("tidemark_target_rpo_seconds", "How far this copy may lag; 0: no target is set."),
		delay:  desc("tidemark_replication_delay_seconds", "How far this copy is held back on purpose."),
		mismatches: desc("tidemark_verify_mismatches",
			"Objects, and things other than data, that the last comparison with the source found to differ and did not repair."),
		damaged: desc("tidemark_verify_mismatched_bytes",
			"Bytes in blocks that the last comparison with the source found to differ and did not repair."),
		verifiedTime: desc("tidemark_verify_timestamp_seconds", "When this copy was last compared with its source."),
	}
	if reg != nil {
		replicas := host.NewMetrics(events.Slave, stateLabels(), s.statuses, mirror.FeatureGauges()...)
		standbys := host.NewStandbyMetrics(s.standbyBlocks)
		reg.MustRegister(m, replicas, standbys)
	}
}

// stateLabels returns the states that a status can show.
func stateLabels() []string {
	all := []string{"stalled"}
	states := []follow.State{
		follow.Syncing, follow.Replaying, follow.Stopped, follow.Errored, follow.SplitBrain, follow.Disconnected, follow.Resyncing,
	}
	for _, s := range states {
		all = append(all, string(s))
	}
	return all
}

// Describe implements [prometheus.Collector].
func (m *metrics) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{m.seconds, m.bytes, m.entries, m.silent, m.target, m.delay, m.mismatches, m.damaged, m.verifiedTime} {
		ch <- d
	}
}

// Collect implements [prometheus.Collector].
func (m *metrics) Collect(ch chan<- prometheus.Metric) {
	for _, f := range m.followers() {
		m.collect(ch, f)
	}
}

func (m *metrics) collect(ch chan<- prometheus.Metric, f *mirror.Follower) {
	l := f.Status.Lag(time.Now())
	settings := f.Dir.Settings()
	labels := host.Labels(f.Dir.Name)
	last := f.Dir.Scrubs.Known.Verification()
	gauge := func(d *prometheus.Desc, v float64) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	if !last.At.IsZero() {
		gauge(m.mismatches, float64(last.Mismatches))
		gauge(m.damaged, float64(last.Bytes))
		gauge(m.verifiedTime, float64(last.At.UnixMilli())/1000)
	}
	if !l.Unknown {
		gauge(m.seconds, l.Seconds)
	}
	gauge(m.bytes, float64(l.Bytes))
	gauge(m.entries, float64(l.Entries))
	gauge(m.silent, l.SilentFor)
	if settings.HasEnded() {
		settings.TargetRPO = 0 // the copy never catches up, so its alert would never end
	}
	gauge(m.target, settings.TargetRPO.Seconds())
	gauge(m.delay, settings.Delay.Seconds())
}
