package state

import (
	"maps"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
)

// copyIsReachable reports whether the mapped node is alive and may still have a copy.
func (v *view) copyIsReachable() bool { return !v.a.Removed && v.owner.targetAlive() }

// hasCopyElsewhere reports whether any node but the given one may have a copy.
func (v *view) hasCopyElsewhere(node string) bool {
	for other := range v.a.Copies {
		if other != node {
			return true
		}
	}
	return false
}

// otherCopy finds a node, other than the owner's, that can be asked to delete its copy of a directory that is being
// removed. It returns a running service of that node, and the role that this service hosts. ok is false if there is no
// such node. If the directory may be removed only when empty (IfEmpty), ok is false until the owner's copy has been
// found empty and deleted.
func (v *view) otherCopy() (at Occupant, role events.Role, ok bool) {
	if v.d.IfEmpty && !v.a.Removed {
		return Occupant{}, "", false
	}
	for _, node := range slices.Sorted(maps.Keys(v.a.Copies)) {
		for _, role := range []events.Role{events.Slave, events.Master} {
			k := Key{node, events.ServiceOf(role)}
			if i, alive := v.s.Instances[k]; alive && node != v.d.Mapping.Owner.Node {
				return Occupant{k.Node, k.Service, i.Incarnation}, role, true
			}
		}
	}
	return Occupant{}, "", false
}

func (v *view) hasOtherCopy() bool {
	_, _, ok := v.otherCopy()
	return ok
}

// removalFailed reports whether the removal of a supposedly empty directory has failed permanently, because it contains
// images or that cannot be determined.
func (v *view) removalFailed() bool {
	f := v.owner.failure()
	return v.d.IfEmpty && f != nil && f.Remove && (!isTransient(f.Code) || f.Count >= refuseAfter)
}

// bestCopyNode returns the live node with the newest copy that can host the directory in a role, or "". Apart from the
// journal, a master's data exists only in such a copy. An incomplete copy is the last choice, because it cannot be
// opened as a master.
func (v *view) bestCopyNode(role events.Role) string {
	best := ""
	for node := range v.a.Copies {
		if v.s.serviceAlive(node, events.ServiceOf(role)) && (best == "" || v.betterCopy(node, best)) {
			best = node
		}
	}
	return best
}

// betterCopy reports whether the first node's copy is preferable to the second node's. A complete copy wins over an
// incomplete copy. Next the higher rank wins, which is that of the more recent owner. The node's name breaks a tie.
func (v *view) betterCopy(node, than string) bool {
	incomplete, otherIncomplete := v.isIncompleteAt(node), v.isIncompleteAt(than)
	if incomplete != otherIncomplete {
		return otherIncomplete
	}
	rank, otherRank := v.a.Copies[node], v.a.Copies[than]
	return rank > otherRank || (rank == otherRank && node < than)
}

// isIncompleteAt reports whether a node's copy must be taken as incomplete. That is so if the node last reported an
// unfinished sync, or if the node has never reported while another node has reported a complete copy.
func (v *view) isIncompleteAt(node string) bool {
	measures := v.s.NodeMeasures[v.d.ID]
	if own, known := measures[node]; known {
		return !own.Complete
	}
	for _, other := range measures {
		if other.Complete {
			return true
		}
	}
	return false
}

// copyLacksJournalService reports whether a replica is at a live node that runs no journal service, and so cannot
// become a master there. A promotion is then refused, because other nodes have no copy or an older one, which may not
// match the journal.
func (v *view) copyLacksJournalService() bool {
	owner := v.d.Mapping.Owner
	onlyReplays := v.s.serviceAlive(owner.Node, events.ServiceReplayer) && !v.s.serviceAlive(owner.Node, events.ServiceJournal)
	hasCompleteCopy := v.a.Copies[owner.Node] > 0 && !v.isIncompleteAt(owner.Node)
	return owner.Role == events.Slave && onlyReplays && hasCompleteCopy
}

// promotesElsewhere reports whether a forced promotion must move the owner's seat to another node. That is so if the
// copy at the owner's node was incomplete when the primary was lost, and another live node has a complete copy.
func (v *view) promotesElsewhere() bool {
	best := v.bestCopyNode(events.Master)
	forced := v.d.Intent.Force && v.isPromoting()
	return forced && v.isIncompleteAt(v.owner.Node) && best != "" && !v.isIncompleteAt(best)
}

// nodeWithIntactCopy returns a better node for a forced promotion that would otherwise use a copy with quarantined
// images. The node is alive, and its copy is complete, at the same position, and free of quarantined images. The result
// is "" if there is no such node, or if no such promotion is under way.
func (v *view) nodeWithIntactCopy() string {
	chosenNode := v.owner.Node
	if v.promotesElsewhere() {
		chosenNode = v.bestCopyNode(events.Master)
	}
	measures := v.s.NodeMeasures[v.d.ID]
	chosen := measures[chosenNode]
	forced := v.d.Intent.Force && v.isPromoting()
	if !forced || !chosen.Complete || chosen.Quarantined == 0 {
		return ""
	}

	for _, node := range slices.Sorted(maps.Keys(v.a.Copies)) {
		m := measures[node]
		intact := m.Complete && m.Quarantined == 0
		if intact && m.Applied == chosen.Applied && v.s.serviceAlive(node, events.ServiceJournal) {
			return node
		}
	}
	return ""
}

// noCompleteCopy reports whether a forced promotion failed on an incomplete copy and no live node has a complete one,
// so that a retry is useless.
func (v *view) noCompleteCopy(f *Failure) bool {
	acquireNotReady := !f.Release && f.Code == fault.NotReady
	return v.d.Intent.Force && acquireNotReady && v.isIncompleteAt(v.owner.Node) && !v.promotesElsewhere()
}

// deadNodeWithCompleteCopy returns the node with the newest complete copy among those without a live journal service,
// or "".
func (v *view) deadNodeWithCompleteCopy() (node string) {
	for other, rank := range v.a.Copies {
		_, alive := v.s.Instances[Key{other, events.ServiceJournal}]
		if !alive && v.s.NodeMeasures[v.d.ID][other].Complete && (node == "" || rank > v.a.Copies[node]) {
			node = other
		}
	}
	return node
}

// hasBetterCopy reports whether a primary failed to open at a node with a missing, old or incomplete copy, while a live
// node has a better copy. This happens if the better node was down when the owner's node was chosen, or if the chosen
// copy was not yet known to be incomplete. The result is false for a directory with standbys, whose owner is placed by
// the take-over rules.
func (v *view) hasBetterCopy() bool {
	f := v.owner.failure()
	acquireFailed := f != nil && !f.Release
	if v.owner.Role != events.Master || !acquireFailed || v.cluster.placesOwner() {
		return false
	}
	bestRank := v.a.Copies[v.bestCopyNode(events.Master)]
	return bestRank > v.a.Copies[v.owner.Node] || v.promotesElsewhere()
}

// oldCopies describes the copies at nodes that no longer have a seat, sorted by node.
func (v *view) oldCopies() (all []api.OldCopy) {
	if len(v.a.Copies) == 1 && v.a.Copies[v.owner.Node] > 0 {
		return nil // the common case
	}
	for _, node := range slices.Sorted(maps.Keys(v.a.Copies)) {
		if v.d.Mapping.hasSeat(node) {
			continue
		}
		_, alive := v.s.Instances[Key{node, events.ServiceReplayer}]
		old := api.OldCopy{
			Node: node, Alive: alive, Bytes: v.s.NodeMeasures[v.d.ID][node].Bytes,
			Since: api.UnixTime(float64(v.owner.At) / float64(time.Second)),
		}
		if err := v.checkDiscard(node); err != nil {
			old.Needed = prose.Of(err)
		}
		all = append(all, old)
	}
	return all
}

// checkDiscard returns an error if the state shows that a node's old copy of the directory cannot be deleted now. A nil
// result only allows the request: the node itself makes the final decision, after it has queried the directory's
// current host.
func (v *view) checkDiscard(node string) error {
	name := v.d.Name
	_, alive := v.s.Instances[Key{node, events.ServiceReplayer}]
	inUse := v.owner.firstHost(func(o Occupant) bool { return o.Node == node }) != nil || v.copySeat(node).occupies(node)
	switch {
	case v.d.Mapping.hasSeat(node), inUse:
		return fault.New(fault.Busy, "the copy of %s at node %s is the one in use", name, node)
	case v.a.Copies[node] == 0:
		return fault.New(fault.NotFound, "no copy of %s is known at node %q", name, node)
	case v.owner.Role != events.Slave:
		return fault.New(fault.Busy, "%s is primary here: its other copies stay", name)
	case !v.owner.settled():
		return fault.New(fault.NotReady, "%s has no host, or is being moved: the copy at node %s may be needed", name, node)
	case v.isIncompleteAt(v.owner.Node):
		return fault.New(fault.NotReady, "the copy of %s at node %s is not complete yet: the one at node %s may be needed", name, v.owner.Node, node)
	case !alive:
		return fault.New(fault.NotReady, "node %s does not run the replayer service: start it", node)
	}
	return nil
}

// DiscardRequest returns the fact that asks a node's replayer to delete its old copy, or an error if the copy must
// stay. The fact is a request to release the directory, with Discard set.
func (s *State) DiscardRequest(id events.DirectoryID, node string, now events.Instant, operation string) (events.Fact, error) {
	v := newView(s, id, now, operation)
	if err := v.checkDiscard(node); err != nil {
		return nil, err
	}
	k := Key{node, events.ServiceReplayer}
	f := v.owner.release(Occupant{k.Node, k.Service, s.Instances[k].Incarnation}, events.Slave)
	f.Discard = true
	return f, nil
}

// A replica that moves to another node starts a new first sync there, which cannot finish while the primary is
// unreachable. It therefore stays with its copy.

// replicaNodeGrace is how long a replica with an unreachable primary waits for its node, if that is gone. A restarted
// node is back by then. Afterwards another node takes the replica and waits for the primary.
const replicaNodeGrace = 15 * time.Minute

// primaryUnreachable reports whether the directory is a replica whose latest report says that the primary cannot be
// reached. The report may come from a former host. So if the replica has just returned to a node, the result stays
// true, and the replica stays there, until that node has made its own report.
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

// nodeGraceEnd returns the time until which the directory waits for its owner's node to come back, instead of moving to
// another node. Zero means that the directory does not wait.
//
// A replica waits if the missing node has its only complete copy and the primary is unreachable, because another node
// could not fill a new copy. It does not wait if the node's departure is dated far in the future, because the clock
// must have been set back. For a primary, see [view.primaryGraceEnd].
func (v *view) nodeGraceEnd() events.Instant {
	if v.owner.Role == events.Master {
		return v.primaryGraceEnd()
	}
	node := v.owner.key()
	gone, known := v.s.Gone[node]
	if !known || v.cluster.placesOwner() || v.d.Intent.Role != events.Slave {
		return 0
	}
	hadCompleteCopy := v.s.NodeMeasures[v.d.ID][node.Node].Complete
	if !v.primaryUnreachable() || !hadCompleteCopy || v.completeCopyNode(events.Slave) != "" {
		return 0
	}

	until := gone + events.Instant(replicaNodeGrace)
	clockSetBack := gone > v.now+events.Instant(replicaNodeGrace)
	if until <= v.now || clockSetBack {
		return 0
	}
	return until
}

// primaryNodeGrace is how long a primary with one master waits for a silent node of a cluster. If the node was only
// paused, its sessions continue. Another node would end them, and could open the directory only if the journal is
// complete.
const primaryNodeGrace = 30 * time.Second

// primaryGraceEnd returns the time until which a primary without standbys waits for its node, which has stopped
// answering, instead of moving to another node. Zero means that the primary does not wait. It waits because the node
// may only be paused, in which case its clients' sessions can continue.
func (v *view) primaryGraceEnd() events.Instant {
	node := v.owner.key()
	silent, known := v.s.Silent[node]
	inCluster := v.s.Traits[node].FailureTimeout != 0
	if !known || !inCluster || v.cluster.placesOwner() {
		return 0
	}
	staysPrimary := v.d.Intent.Role == events.Master && v.a.Owned
	mayReturnWithCopy := !v.s.Retired[node.Node] && v.a.Copies[node.Node] > 0
	graceIsOver := v.now.Sub(silent.Since).Abs() >= primaryNodeGrace
	if !staysPrimary || !mayReturnWithCopy || graceIsOver {
		return 0
	}
	return silent.Since + events.Instant(primaryNodeGrace)
}

// isStranded reports whether a replica's host has no data and cannot reach the primary, while a live node has a
// complete copy.
func (v *view) isStranded() bool {
	m := v.s.Measures[v.d.ID]
	emptyAtHost := m.Node == v.owner.Node && !m.Complete && m.Bytes == 0
	if !emptyAtHost || !v.primaryUnreachable() || !v.owner.settled() {
		return false
	}
	return !v.cluster.placesOwner() && v.completeCopyNode(events.Slave) != ""
}
