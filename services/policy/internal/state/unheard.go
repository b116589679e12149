package state

import (
	"time"

	"tidemark/events"
)

// A replica that moves to another node starts a new first sync there, which cannot finish while the primary is
// unreachable. It therefore stays with its copy.

// replicaNodeGrace is how long such a replica waits for a node that is gone. A restarted node is back by then.
// Afterwards another node takes the replica and waits for the primary.
const replicaNodeGrace = 15 * time.Minute

// primaryUnreachable reports whether the replica's latest host reported that it cannot reach the primary. A node that
// gets the replica back therefore keeps it until it has made its own report.
func (v *view) primaryUnreachable() bool {
	return v.owner.Role == events.Slave && v.s.Measures[v.d.ID].PrimaryUnreachable
}

// completeCopyNode returns the live node with the newest complete copy that can host the directory in a role, or "".
func (v *view) completeCopyNode(role events.Role) string {
	if node := v.bestCopyNode(role); v.s.NodeMeasures[v.d.ID][node].Complete {
		return node
	}
	return ""
}

// awaitedUntil returns until when a replica waits for its node, which is gone with the only complete copy, or zero if
// it does not wait. A departure far in the future is ignored, because the clock must have been set back.
func (v *view) awaitedUntil() events.Instant {
	if v.owner.Role == events.Master {
		return v.pausedUntil()
	}
	node := v.owner.key()
	gone, known := v.s.Gone[node]
	until := gone + events.Instant(replicaNodeGrace)
	if !known || v.cluster.governs() || v.d.Intent.Role != events.Slave || !v.primaryUnreachable() || !v.s.NodeMeasures[v.d.ID][node.Node].Complete ||
		v.completeCopyNode(events.Slave) != "" || until <= v.now || gone > v.now+events.Instant(replicaNodeGrace) {
		return 0
	}
	return until
}

// primaryNodeGrace is how long a primary with one master waits for a silent node of a cluster. If the node was only
// paused, its sessions continue. Another node would end them, and could open the directory only if the journal is
// complete.
const primaryNodeGrace = 30 * time.Second

// pausedUntil is awaitedUntil for a primary.
func (v *view) pausedUntil() events.Instant {
	node := v.owner.key()
	silent, known := v.s.Silent[node]
	resumes := v.s.Traits[node].FailureTimeout != 0 // the node is in a cluster, and its release can resume sessions
	if !known || !resumes || v.cluster.governs() || v.d.Intent.Role != events.Master || !v.a.Owned || v.s.Retired[node.Node] ||
		v.a.Copies[node.Node] == 0 || v.now.Sub(silent.Since).Abs() >= primaryNodeGrace {
		return 0
	}
	return silent.Since + events.Instant(primaryNodeGrace)
}

// isStranded reports whether a replica's host has no data and cannot reach the primary, while a live node has a
// complete copy.
func (v *view) isStranded() bool {
	m := v.s.Measures[v.d.ID]
	return v.primaryUnreachable() && m.Node == v.owner.Node && !m.Complete && m.Bytes == 0 && v.owner.settled() &&
		!v.cluster.governs() && v.completeCopyNode(events.Slave) != ""
}
