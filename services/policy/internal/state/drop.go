package state

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"tidemark/events"
)

const (
	// forgottenKept is how many of the latest removed directories stay in the state although nothing is left to do for
	// them. They are the record by which their replicas at other sites end; see [State.RemovedAmong].
	forgottenKept = 256
	// floorTagMax is the highest tag that the floor takes, half of all. A directory that has nearly used up its tags must
	// not take them from every later promotion.
	floorTagMax events.Tag = 1 << 31
	// tokenRetention is how long an expired token is still refused as expired, instead of as unknown.
	tokenRetention = 30 * 24 * time.Hour
)

// Drop removes from the snapshot what is no longer needed: long-expired tokens, removed directories, departed nodes and
// superseded hosts. What is needed depends on the other streams too. So site must be the state folded from all streams,
// and must include the last message that was added to c. The removed directories in pinned are not dropped.
func (c *Compaction) Drop(site *State, pinned map[events.DirectoryID]bool, now events.Instant) {
	switch c.stream {
	case events.StreamPools:
		for _, p := range c.state.Pools {
			maps.DeleteFunc(p.Tokens, func(_ string, t Token) bool { return now.Sub(t.Expires) > tokenRetention })
		}
	case events.StreamDirectories:
		c.dropForgotten(site, pinned)
	case events.StreamInstances:
		maps.DeleteFunc(c.joins, func(k Key, _ []uint64) bool { return site.hasDeparted(k.Node, now) })
	case events.StreamNotifications:
		// A directory's assignments are dropped only after a snapshot of DIRECTORIES has dropped the directory. That
		// snapshot needs the assignments, because they have the directory's highest tag.
		maps.DeleteFunc(c.state.Assignments, func(id events.DirectoryID, _ *Assignments) bool { return !site.knows(id) })
		for id, a := range c.state.Assignments {
			v := newView(site, id, now, "")
			if !v.owner.forgotten {
				c.described[id] = description{v.d.Name, v.d.ClonedFrom}
			}
			a.Owner.dropHosts(&v.owner)
			for node, o := range a.Others {
				o.dropHosts(v.copySeat(node))
			}
		}
	}
}

// dropForgotten drops forgotten directories (those whose removal is complete) from the snapshot. It keeps the most
// recently forgotten directories, those in pinned, and those that a node has yet to clean up. site is the state folded
// from all streams.
//
// The snapshot's floor is raised to the highest epoch and tag of the dropped directories. Later directories and
// promotions start above the floor, so no epoch or tag is used twice. A directory with a tag above floorTagMax is kept
// too, because such a floor would leave too few tags for them.
func (c *Compaction) dropForgotten(site *State, pinned map[events.DirectoryID]bool) {
	s := c.state
	order := map[events.DirectoryID]uint64{} // of the fact that forgot each directory
	for _, k := range c.kept {
		if f, ok := k.fact.(*events.DirectoryForgotten); ok {
			order[f.Directory] = max(order[f.Directory], k.order)
		}
	}
	oldestFirst := slices.SortedFunc(maps.Keys(s.Forgotten), func(a, b events.DirectoryID) int { return cmp.Compare(order[a], order[b]) })
	surplus := max(len(oldestFirst)-c.forgottenKept, 0)

	for _, id := range oldestFirst[:surplus] {
		v := newView(site, id, 0, "")
		if v == nil || !v.owner.forgotten {
			continue
		}
		if pinned[id] || v.a.Tag > floorTagMax || v.awaitsCleanup() {
			continue
		}
		s.Floor = events.FloorRaised{Epoch: max(s.Floor.Epoch, v.d.Mapping.epoch()), Tag: max(s.Floor.Tag, v.a.Tag)}
		delete(s.Forgotten, id)
	}
}

// awaitsCleanup reports whether a node has yet to release a forgotten directory or to delete its copy, now or when it
// returns. A retired node is not expected back.
func (v *view) awaitsCleanup() bool {
	expected := func(node string) bool { return !v.s.Retired[node] || v.s.nodeAlive(node) }
	for node := range v.a.Copies {
		if node != v.owner.Node && expected(node) {
			return true
		}
	}
	ownerHasCopy := !v.a.Removed && v.owner.wanted()
	if ownerHasCopy && expected(v.owner.Node) {
		return true
	}
	busy := func(seat *seatView) bool { return len(seat.occupancy.Pending) > 0 || seat.anyHost() != nil }
	return busy(&v.owner) || v.owner.retriesElsewhere() || slices.ContainsFunc(v.copySeats(), busy)
}

// dropHosts removes obsolete hosts from a seat's list, to which each restart of a service adds one host. A host is
// obsolete if it is gone and fenced, has no unanswered request, and a later run of the same service at the same node
// has acquired the seat. seat is the same seat in the state folded from all streams, which knows the fences and the
// running services.
func (o *Occupancy) dropHosts(seat *seatView) {
	newest := map[Key]uint64{}
	for occupant, h := range o.Hosts {
		if h.Acquired {
			k := Key{occupant.Node, occupant.Service}
			newest[k] = max(newest[k], h.Assignment.Epoch)
		}
	}
	awaited := map[Occupant]bool{}
	for _, r := range o.Pending {
		awaited[occupantOf(r.Assignment)] = true
	}
	maps.DeleteFunc(o.Hosts, func(occupant Occupant, h Host) bool {
		epoch := h.Assignment.Epoch
		superseded := epoch < newest[Key{occupant.Node, occupant.Service}]
		goneAndFenced := epoch <= seat.Fenced && !seat.alive(occupant)
		return superseded && goneAndFenced && !awaited[occupant]
	})
}

// hasDeparted reports whether a node has left the site completely. The node must be retired and have no seats. It must
// also have been down for so long that its address is no longer among those that this site gives to its peers.
func (s *State) hasDeparted(node string, now events.Instant) bool {
	if !s.Retired[node] || s.nodeAlive(node) {
		return false
	}
	for _, service := range hostServices() {
		hasSeats := s.Spreads[service].share(node).Directories > 0
		recentlyGone := now.Sub(s.Gone[Key{node, service}]) < addressRetention
		if hasSeats || recentlyGone {
			return false
		}
	}
	return true
}
