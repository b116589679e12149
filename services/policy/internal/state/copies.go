package state

import (
	"maps"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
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

// otherCopy returns a live instance at a node that has a copy but is not the owner's node. If the directory is removed
// only if empty, it returns none until the owner's copy has passed that check and is deleted.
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

func (v *view) hasOtherCopy() bool { _, _, ok := v.otherCopy(); return ok }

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
		if _, alive := v.s.Instances[Key{node, events.ServiceOf(role)}]; alive && (best == "" || v.betterCopy(node, best)) {
			best = node
		}
	}
	return best
}

func (v *view) betterCopy(node, than string) bool {
	if a, b := v.isIncompleteAt(node), v.isIncompleteAt(than); a != b {
		return b
	}
	a, b := v.a.Copies[node], v.a.Copies[than]
	return a > b || a == b && node < than
}

// isIncompleteAt reports whether a node's copy is known to be in its first sync, or is unmeasured while another copy is
// complete.
func (v *view) isIncompleteAt(node string) bool {
	measures := v.s.NodeMeasures[v.d.ID]
	own, known := measures[node]
	return !own.Complete && (known || slices.ContainsFunc(slices.Collect(maps.Values(measures)), func(m Measure) bool { return m.Complete }))
}

// copyLacksJournal reports whether a replica is at a live node that runs no journal service, and so cannot become a
// master there. A promotion is then refused, because other nodes have no copy or an older one, which may not match the
// journal.
func (v *view) copyLacksJournal() bool {
	m := v.d.Mapping.Owner
	_, follows := v.s.Instances[Key{m.Node, events.ServiceReplayer}]
	_, writes := v.s.Instances[Key{m.Node, events.ServiceJournal}]
	return m.Role == events.Slave && follows && !writes && v.a.Copies[m.Node] > 0 && !v.isIncompleteAt(m.Node)
}

// promotesElsewhere reports whether a forced promotion must leave the mapped node: its copy was incomplete when the
// primary was lost, and another live node has a complete one.
func (v *view) promotesElsewhere() bool {
	best := v.bestCopyNode(events.Master)
	return v.d.Intent.Force && v.promotes() && v.isIncompleteAt(v.owner.Node) && best != "" && !v.isIncompleteAt(best)
}

// intactTwin returns another live node whose copy is at the same position as the one that a forced promotion would use,
// but has no quarantined images where that one has some. It returns "" if there is none.
func (v *view) intactTwin() string {
	taken, measures := v.owner.Node, v.s.NodeMeasures[v.d.ID]
	if v.promotesElsewhere() {
		taken = v.bestCopyNode(events.Master)
	}
	if !v.d.Intent.Force || !v.promotes() || !measures[taken].Complete || measures[taken].Quarantined == 0 {
		return ""
	}
	for _, node := range slices.Sorted(maps.Keys(v.a.Copies)) {
		_, alive := v.s.Instances[Key{node, events.ServiceJournal}]
		if m := measures[node]; alive && m.Complete && m.Quarantined == 0 && m.Applied == measures[taken].Applied {
			return node
		}
	}
	return ""
}

// noCompleteCopy reports whether a forced promotion failed on an incomplete copy and no live node has a complete one,
// so that a retry is useless.
func (v *view) noCompleteCopy(f *Failure) bool {
	return v.d.Intent.Force && !f.Release && f.Code == fault.NotReady && v.isIncompleteAt(v.owner.Node) && !v.promotesElsewhere()
}

// deadNodeWithCompleteCopy returns the node with the newest complete copy among those without a live journal service,
// or "".
func (v *view) deadNodeWithCompleteCopy() (node string) {
	for other, epoch := range v.a.Copies {
		_, alive := v.s.Instances[Key{other, events.ServiceJournal}]
		if !alive && v.s.NodeMeasures[v.d.ID][other].Complete && (node == "" || epoch > v.a.Copies[node]) {
			node = other
		}
	}
	return node
}

// hasBetterCopy reports whether a master failed to open at a node with no copy or an old one, while a live node has a
// newer one. That node was down when the directory was mapped, or the mapped copy was not yet known to be incomplete.
func (v *view) hasBetterCopy() bool {
	f := v.owner.failure()
	return v.owner.Role == events.Master && f != nil && !f.Release && !v.cluster.governs() &&
		(v.a.Copies[v.bestCopyNode(events.Master)] > v.a.Copies[v.owner.Node] || v.promotesElsewhere())
}
