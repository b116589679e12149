package policy

import (
	"maps"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// copyIsReachable reports whether the mapped node is alive and may still have a copy.
func (v *view) copyIsReachable() bool { return !v.a.Removed && v.owner.targetLives() }

// hasCopyElsewhere reports whether any node but the given one may have a copy.
func (v *view) heldElsewhere(node string) bool {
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
			if i, lives := v.s.Instances[k]; lives && node != v.d.Mapping.Owner.Node {
				return Occupant{k.Node, k.Service, i.Incarnation}, role, true
			}
		}
	}
	return Occupant{}, "", false
}

func (v *view) hasOtherCopy() bool { _, _, ok := v.otherCopy(); return ok }

// removalFailed reports whether the removal of a supposedly empty directory has failed permanently, because it contains
// images or that cannot be determined.
func (v *view) keepsCopy() bool {
	f := v.owner.failure()
	return v.d.IfEmpty && f != nil && f.Remove && (!passing(f.Code) || f.Count >= refuseAfter)
}

// bestCopyNode returns the live node with the newest copy that can host the directory in a role, or "". Apart from the
// journal, a master's data exists only in such a copy. An incomplete copy is the last choice, because it cannot be
// opened as a master.
func (v *view) copyFor(role events.Role) string {
	best := ""
	for node := range v.a.Copies {
		if _, lives := v.s.Instances[Key{node, events.ServiceOf(role)}]; lives && (best == "" || v.betterCopy(node, best)) {
			best = node
		}
	}
	return best
}

func (v *view) betterCopy(node, than string) bool {
	if a, b := v.unfinished(node), v.unfinished(than); a != b {
		return b
	}
	a, b := v.a.Copies[node], v.a.Copies[than]
	return a > b || a == b && node < than
}

// isIncompleteAt reports whether a node's copy is known to be in its first sync, or is unmeasured while another copy is
// complete.
func (v *view) unfinished(node string) bool {
	told := v.s.Told[v.d.ID]
	own, known := told[node]
	return !own.Complete && (known || slices.ContainsFunc(slices.Collect(maps.Values(told)), func(m Measure) bool { return m.Complete }))
}

// copyLacksJournal reports whether a replica is at a live node that runs no journal service, and so cannot become a
// master there. A promotion is then refused, because other nodes have no copy or an older one, which may not match the
// journal.
func (v *view) copyLacksJournal() bool {
	m := v.d.Mapping.Owner
	_, follows := v.s.Instances[Key{m.Node, events.ServiceReplayer}]
	_, writes := v.s.Instances[Key{m.Node, events.ServiceJournal}]
	return m.Role == events.Slave && follows && !writes && v.a.Copies[m.Node] > 0 && !v.unfinished(m.Node)
}

// promotesElsewhere reports whether a forced promotion must leave the mapped node: its copy was incomplete when the
// primary was lost, and another live node has a complete one.
func (v *view) savedElsewhere() bool {
	best := v.copyFor(events.Master)
	return v.d.Intent.Force && v.promotes() && v.unfinished(v.owner.Node) && best != "" && !v.unfinished(best)
}

// intactTwin returns another live node whose copy is at the same position as the one that a forced promotion would use,
// but has no quarantined images where that one has some. It returns "" if there is none.
func (v *view) wholeTwin() string {
	taken, told := v.owner.Node, v.s.Told[v.d.ID]
	if v.savedElsewhere() {
		taken = v.copyFor(events.Master)
	}
	if !v.d.Intent.Force || !v.promotes() || !told[taken].Complete || told[taken].Aside == 0 {
		return ""
	}
	for _, node := range slices.Sorted(maps.Keys(v.a.Copies)) {
		_, lives := v.s.Instances[Key{node, events.ServiceJournal}]
		if m := told[node]; lives && m.Complete && m.Aside == 0 && m.Applied == told[taken].Applied {
			return node
		}
	}
	return ""
}

// noCompleteCopy reports whether a forced promotion failed on an incomplete copy and no live node has a complete one,
// so that a retry is useless.
func (v *view) nothingComplete(f *Failure) bool {
	return v.d.Intent.Force && !f.Release && f.Code == fault.NotReady && v.unfinished(v.owner.Node) && !v.savedElsewhere()
}

// deadNodeWithCompleteCopy returns the node with the newest complete copy among those without a live journal service,
// or "".
func (v *view) completeAtDead() (node string) {
	for other, epoch := range v.a.Copies {
		_, lives := v.s.Instances[Key{other, events.ServiceJournal}]
		if !lives && v.s.Told[v.d.ID][other].Complete && (node == "" || epoch > v.a.Copies[node]) {
			node = other
		}
	}
	return node
}

// hasBetterCopy reports whether a master failed to open at a node with no copy or an old one, while a live node has a
// newer one. That node was down when the directory was mapped, or the mapped copy was not yet known to be incomplete.
func (v *view) belongsToACopy() bool {
	f := v.owner.failure()
	return v.owner.Role == events.Master && f != nil && !f.Release && !v.cluster.governs() &&
		(v.a.Copies[v.copyFor(events.Master)] > v.a.Copies[v.owner.Node] || v.savedElsewhere())
}
