package policy

import (
	"time"

	"tidemark/events"
)

// A replica that goes to another node begins a new first sync there. While its primary is not
// heard it would never get one, so it stays with its copy.

// awayTime is how long such a replica waits for a node that is gone. One that was only started
// again is back by then; later another node takes the replica, and listens for the primary.
const awayTime = 15 * time.Minute

// unheard reports whether whoever followed last said so: that it does not hear the primary. A node
// that gets the replica back is left in peace until it has listened itself.
func (v *view) unheard() bool {
	return v.owner.Role == events.Slave && v.s.Measures[v.d.ID].Unheard
}

// completeFor is the live node with the newest complete copy that could hold the directory in a
// role; "" if none is known.
func (v *copyView) completeFor(role events.Role) string {
	if node := v.copyFor(role); v.s.Told[v.d.ID][node].Complete {
		return node
	}
	return ""
}

// awaitedUntil is until when a replica waits for its node, which is gone with the only complete
// copy; zero: it does not. A node that seems to have gone only later does not count: the clock was
// put back.
func (v *view) awaitedUntil() events.Instant {
	if v.owner.Role == events.Master {
		return v.pausedUntil()
	}
	node := v.owner.key()
	gone, known := v.s.Gone[node]
	until := gone + events.Instant(awayTime)
	if !known || v.cluster.governs() || v.d.Intent.Role != events.Slave || !v.unheard() || !v.s.Told[v.d.ID][node.Node].Complete ||
		v.copies.completeFor(events.Slave) != "" || until <= v.now || gone > v.now+events.Instant(awayTime) {
		return 0
	}
	return until
}

// pauseTime is how long a primary with one master waits for a node of a cluster that fell silent. If that was only
// paused, its sessions go on. Another node would end them, and can open it only while the journal is whole.
const pauseTime = 30 * time.Second

// pausedUntil is awaitedUntil for a primary.
func (v *view) pausedUntil() events.Instant {
	node := v.owner.key()
	silent, known := v.s.Silent[node]
	resumes := v.s.Traits[node].FailureTimeout != 0 // it is of a cluster, and of a release whose sessions can go on
	if !known || !resumes || v.cluster.governs() || v.d.Intent.Role != events.Master || !v.a.Owned || v.s.Retired[node.Node] ||
		v.a.Copies[node.Node] == 0 || v.now.Sub(silent.Since).Abs() >= pauseTime {
		return 0
	}
	return silent.Since + events.Instant(pauseTime)
}

// isStranded reports whether a replica is held by a node that has nothing of it and does not hear
// the primary, while one lives that has a complete copy.
func (v *view) isStranded() bool {
	m := v.s.Measures[v.d.ID]
	return v.unheard() && m.Node == v.owner.Node && !m.Complete && m.Bytes == 0 && v.owner.settled() &&
		!v.cluster.governs() && v.copies.completeFor(events.Slave) != ""
}
