package failover

import (
	"maps"
	"slices"
	"strings"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// nodes returns the names of the nodes that have a copy. For a directory that is not placed yet, it returns one empty
// name.
func (s *side) nodes() []string {
	if s.Cluster == nil || len(s.Cluster.Nodes) == 0 {
		return []string{s.Node}
	}
	return lists.Map(s.Cluster.Nodes, func(m api.Member) string { return m.Node })
}

// checkMirroring returns the decision d, or an obstacle if d's step needs this site to follow the other site, and
// mirroring of the pool is off at either site.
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

// checkNodes returns the decision d if this site has the nodes that d's step needs. Otherwise, it returns an obstacle,
// or a wait if the standbys only have to be filled first.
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
		// If no standby reports progress, nothing shows that the wait will end.
		d.stalled = p.standbys.copied == 0
	}
	return d
}

// checkLogSpace returns the decision d, or an obstacle if a site's NATS has no disk space to record the change of roles
// to which d leads. A real run still tries to promote a directory that is already demoted, because a failed promotion
// gives the directory back to the other site.
func (g Goal) checkLogSpace(p *pair, d decision) decision {
	planning := g.announced == nil // announced is set when the plan is complete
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

// checkWritable looks for directories that would take no writes here, because disks are too full. It blocks a planned
// move, whose guests can stay where they are. A directory without a usable primary gets only a note, because its
// promotion may use the disk's reserve.
func (m *Move) checkWritable() {
	freesSpace := m.Discard && m.count((*task).resyncs) > 0
	for _, t := range m.at(Yield, Resync, Wait, Switch, Promote, Force) {
		isPlanned := !m.Force && t.step != Promote
		full := t.here.fullMasters(m.view.disks)
		switch {
		case isPlanned && freesSpace:
		case isPlanned && full != "":
			t.block(because(Blocked, "the disk of %s is full, so guests could not write here; free space, or enlarge it", full).
				as(fault.NoSpace).try(hints.Here("df")))
		case full != "":
			m.notes.Add(t.name.String(), "the disk of "+full+" is full, so guests will not come up here until you free space")
		case t.step == Force && t.here.status.FullDisk != "": // such as a quota, or a limit that only background work has
			m.notes.Add(t.name.String(), t.here.status.FullDisk+"; guests may lack space here")
		}
	}
}

// fullMasters names the nodes of masters whose disks refuse guests' writes, if the other masters are no quorum.
// Otherwise it returns "". A node without a report in disks counts as having space.
func (s *side) fullMasters(disks map[string]api.Disk) string {
	masters := []string{s.Node}
	quorum := 1
	if s.Cluster != nil && len(s.Cluster.Nodes) > 0 {
		members := slices.DeleteFunc(slices.Clone(s.Cluster.Nodes), func(m api.Member) bool { return !isRunningMaster(m) })
		masters = lists.Map(members, func(m api.Member) string { return m.Node })
		quorum = s.Cluster.Quorum
	}

	var full []string
	for _, node := range masters {
		space := diskspace.Store{Free: disks[node].FreeBytes, Reserve: disks[node].ReserveBytes}
		if !space.Admits(diskspace.Data) {
			full = append(full, "node "+node)
		}
	}
	if len(masters)-len(full) >= quorum {
		return ""
	}
	return strings.Join(full, " and ")
}

// needsCopy reports whether the move needs space at this site for a whole new copy of the directory. That is so for a
// new replica, and for a resync, which keeps the old copy for its conflict images. A primary that is demoted here
// (Yield) needs that space only if it may have writes of its own.
func (t *task) needsCopy() bool {
	lost := givenUp(t.pair, Resync)
	mayHaveOwnWrites := !lost.Known || lost.Entries > 0
	return t.step == Add || t.step == Resync || (t.step == Yield && mayHaveOwnWrites)
}

// checkSpace blocks all directories that have to be copied to this site, unless the new copies fit, both at each node
// and at the site as a whole. sizes has the bytes of each new copy, and freed has the bytes of each old copy that
// --discard deletes. If a new copy fits only after its old copy is deleted, the directory is marked as tight.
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
		if staged := t.here.resync().Cur; staged > 0 { // the move cancels the running resync, which frees what it has copied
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
		// The sizes are only estimates, so a resync that has really run out of space counts as tight too. Otherwise, the
		// same resync could be planned again and again. A directory with standbys is blocked once it is tight, so this
		// applies to it only if exactly one resync is cancelled for its space (m.abandoned).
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
