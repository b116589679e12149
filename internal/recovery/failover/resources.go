package failover

import (
	"maps"
	"slices"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// nodes returns the nodes that have a copy. For a directory that is not placed yet, that is one without a name.
func (s *side) nodes() []string {
	if s.Cluster == nil || len(s.Cluster.Nodes) == 0 {
		return []string{s.Node}
	}
	return lists.Map(s.Cluster.Nodes, func(m api.Member) string { return m.Node })
}

// checkMirroring returns d, unless this site has to follow the other for that step, and cannot.
func (g Goal) checkMirroring(p *pair, d decision) decision {
	mustFollow := slices.Contains([]Step{Add, Yield, Resync, Wait, Switch}, d.step) || (d.step == Unknown && p.there.primary())
	switch {
	case !mustFollow:
	case g.mirroringOff:
		return because(Blocked, "mirroring of its pool is off here").try(hints.Here("mirror", "enable", p.name.Pool))
	case p.peer.mirroringOff:
		return because(Blocked, "mirroring of its pool is off at site %s", p.peer.Site).
			try(p.peer.place().Step("mirror", "enable", p.peer.nameOf(p.name).Pool))
	}
	return d
}

// checkNodes returns d, unless this site lacks the nodes for that step.
func checkNodes(p *pair, d decision) decision {
	cluster := p.here.Cluster
	resyncs := d.step == Yield || d.step == Resync
	awaitsResync := d.step == Wait && p.here.status.State == stateResync
	needsNewJournal := d.step == Add || resyncs || awaitsResync
	needsQuorum := cluster != nil && (resyncs || d.step == Switch)

	switch {
	case p.lacksServer && needsNewJournal:
		return because(Blocked, "it needs a new journal, and this cluster cannot create one: start the node that is away, or replace it").
			as(fault.NotReady).try(hints.Here("status"))
	case needsQuorum && lists.Count(cluster.Nodes, isRunningMaster) < cluster.Quorum:
		return because(Blocked, "too few of its masters run here, so it would take no writes").
			as(fault.NotReady).try(hints.Here("cluster", "status", p.target()))
	case d.step == Switch && p.standbys.lacking > 0:
		d = because(Wait, "too few of its masters here have a whole copy").try(hints.Here("cluster", "status", p.target()))
		d.stalled = p.standbys.copied == 0
	}
	return d
}

// checkLogSpace returns d, unless a site has no space to record the change of roles to which d leads. A real run tries the
// promotion of a demoted directory all the same, because its failure gives the directory back to the other site.
func (g Goal) checkLogSpace(p *pair, d decision) decision {
	planning := g.announced == nil
	leadsToSwitch := !g.Force && slices.Contains([]Step{Add, Yield, Resync, Wait}, d.step)
	switches := d.step == Switch || (planning && leadsToSwitch)
	changesRoleHere := (switches && !g.Discard) || (d.step == Promote && g.DryRun) || d.step == Force
	changesRoleThere := (switches && p.there.primary()) || d.step == Overrule

	switch {
	case p.here.fullLog != "" && changesRoleHere:
		return because(Blocked, "%s; free space on that disk, or enlarge it", p.here.fullLog).as(fault.NoSpace).try(hints.Here("df"))
	case p.there.fullLog != "" && changesRoleThere:
		return because(Blocked, "at site %s, %s; free space on that disk, or enlarge it", p.peer.Site, p.there.fullLog).
			as(fault.NoSpace).try(p.peer.place().Step("df"))
	}
	return d
}

// needsCopy reports whether the directory needs space for a whole new copy. A resync keeps the old one for its conflict
// images.
func (t *task) needsCopy() bool {
	lost := givenUp(t.pair, Resync)
	mayHaveOwnWrites := !lost.Known || lost.Entries > 0
	return t.step == Add || t.step == Resync || (t.step == Yield && mayHaveOwnWrites)
}

// checkSpace blocks the directories that have to be copied, unless all of them fit, at each node and in all. sizes has
// the bytes of their new copies, and freed those of the old ones that are discarded.
func (m *Move) checkSpace(sizes, freed map[*task]uint64) {
	const site = "" // the key of the site's total, and the node of a directory that is not placed yet
	needed := map[string]uint64{}
	room := map[string]uint64{}
	for node, d := range m.view.disks {
		floor := d.ReserveBytes * 3 / 2 // where background work stops
		room[node] = d.FreeBytes - min(d.FreeBytes, floor)
		room[site] += room[node]
	}
	for t := range freed {
		if staged := t.here.resync().Cur; staged > 0 { // the move cancels that resync first
			room[t.here.Node] += staged
			room[site] += staged
		}
	}

	for t, size := range sizes {
		growth := size - min(size, freed[t])
		for _, node := range t.here.nodes() {
			if _, known := m.view.disks[node]; known {
				needed[node] += growth
			} else if node != site {
				continue
			}
			needed[site] += growth
		}
	}
	for _, node := range slices.Sorted(maps.Keys(room)) {
		if needed[node] > room[node] {
			m.blockForSpace(sizes, node, needed[node], room[node])
			return
		}
	}

	// Everything fits in the end. Find the directories whose old and new copies do not fit side by side meanwhile.
	for t, old := range freed {
		t.tight = slices.ContainsFunc(t.here.nodes(), func(node string) bool {
			free, known := room[node]
			overlap := min(old, sizes[t])
			spare := min(free-needed[node], room[site]-needed[site])
			return known && overlap > spare
		})
		// The sizes are estimates. Without this, a resync that has not fitted could be planned again and again.
		if t.here.resyncLacksSpace() && (len(t.here.nodes()) == 1 || len(m.abandoned) == 1) {
			t.tight = true
		}
		if t.tight && len(t.here.nodes()) > 1 { // a standby is rebuilt next to its old copy
			t.block(because(Blocked, "it has standbys, so each of its nodes needs room for a second copy; free space, or keep one copy for now with `cluster set --masters 1 --slaves 0`").
				as(fault.NoSpace).try(hints.Here("df")))
		}
	}
}

// blockForSpace blocks all directories in sizes, because a node lacks room for them. An empty node means the whole site.
func (m *Move) blockForSpace(sizes map[*task]uint64, node string, needed, room uint64) {
	where := "this site"
	if node != "" {
		where = "node " + node
	}
	d := because(Blocked, "the copies need %s, and %s has room for %s", quantity.Size(needed), where, quantity.Size(room))
	if !m.Discard && m.count(func(t *task) bool { return t.resyncs() && sizes[t] > 0 }) > 0 {
		d.why += "; " + orDiscard
	}
	for t := range sizes {
		t.block(d.as(fault.NoSpace).try(hints.Here("df")))
	}
}
