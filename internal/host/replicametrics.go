package host

import (
	"github.com/prometheus/client_golang/prometheus"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// replicaMetrics are a primary's metrics about its replicas.
type replicaMetrics struct{ missing, state, silent, seconds, bytes, synchronous *prometheus.Desc }

func newReplicaMetrics(role events.Role) replicaMetrics {
	return replicaMetrics{
		missing: Desc("tidemark_replica_missing", "1 while the directory's pool is mirrored and no site follows the directory.", role),
		state:   Desc("tidemark_replica_state", "1 for the state in which the primary sees a replica, 0 for the others.", role, "replica", "state"),
		silent:  Desc("tidemark_replica_unheard_seconds", "How long the primary has had no contact with a replica; 0 while it has.", role, "replica"),
		seconds: Desc("tidemark_replica_lag_seconds", "Age of the oldest entry that a replica has not committed.", role, "replica"),
		bytes:   Desc("tidemark_replica_lag_bytes", "Bytes of entries that a replica has not committed.", role, "replica"),

		synchronous: Desc("tidemark_synchronous_state", "1 for the state that a synchronous directory is in, 0 for the others.", role, "state"),
	}
}

func (m replicaMetrics) descs() []*prometheus.Desc {
	return []*prometheus.Desc{m.missing, m.state, m.silent, m.seconds, m.bytes, m.synchronous}
}

func (m replicaMetrics) collect(of api.Replication, gauge func(*prometheus.Desc, float64, ...string)) {
	gauge(m.missing, gaugeOf(of.Missing()))
	if of.Synchronous != nil {
		for _, state := range api.SynchronyStates() {
			gauge(m.synchronous, gaugeOf(state == of.Synchronous.State), string(state))
		}
	}
	for _, r := range of.Replicas {
		for _, state := range api.ReplicaStates() {
			gauge(m.state, gaugeOf(state == r.State), r.Site, string(state))
		}
		gauge(m.silent, r.Unheard, r.Site)
		gauge(m.seconds, r.Seconds, r.Site)
		gauge(m.bytes, float64(r.Bytes), r.Site)
	}
}
