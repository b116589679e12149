package state

import (
	"cmp"
	"maps"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// view is one directory with its context, at one point in time. Its methods decide the role and node of the owner's
// seat.
type view struct {
	s   *State
	d   *Directory
	a   *Assignments
	now events.Instant

	owner seatView
	// cluster is nil unless the directory has a cluster configuration.
	cluster *clusterView
}

func newView(s *State, id events.DirectoryID, now events.Instant, operation string) *view {
	d, known := s.Directories[id]
	if !known {
		d = s.Forgotten[id]
	}
	if d == nil {
		return nil
	}
	a := s.Assignments[id]
	if a == nil {
		a = &Assignments{}
	}
	v := &view{s, d, a, now, seatView{d.Mapping.Owner, s, d, &a.Owner, now, operation, !known}, nil}
	if d.Cluster.isSet() && !d.Removing {
		v.cluster = newClusterView(v)
	}
	return v
}

// copySeat returns the seat of the copy at a node.
func (v *view) copySeat(node string) *seatView {
	seat := v.owner
	seat.Seat, seat.occupancy = v.d.Mapping.copyAt(node), cmp.Or(v.a.Others[node], &Occupancy{})
	return &seat
}

// copySeats returns the seats of all copies that ever had a mapping or request, sorted by node. The one at the owner's
// node comes first, because the owner waits for it.
func (v *view) copySeats() (seats []*seatView) {
	if len(v.d.Mapping.Copies)+len(v.a.Others) == 0 {
		return nil // the common case
	}
	nodes := slices.AppendSeq(slices.Collect(maps.Keys(v.d.Mapping.Copies)), maps.Keys(v.a.Others))
	slices.Sort(nodes)
	for _, node := range slices.Compact(nodes) {
		at := len(seats)
		if node == v.owner.Node {
			at = 0
		}
		seats = slices.Insert(seats, at, v.copySeat(node))
	}
	return seats
}

// seat returns a seat by its ID.
func (v *view) seat(id events.SeatID) *seatView {
	if id.Node == "" {
		return &v.owner
	}
	return v.copySeat(id.Node)
}

// copiesOccupied reports whether a copy may still be reading the site's journal.
func (v *view) copiesOccupied() bool {
	return slices.ContainsFunc(v.copySeats(), func(seat *seatView) bool { return seat.occupies(seat.Node) })
}

// awaitsCopySeat reports whether the owner's node has yet to release its seat as a copy.
func (v *view) awaitsCopySeat() bool {
	return v.a.Others[v.owner.Node] != nil && v.owner.targetAlive() && v.copySeat(v.owner.Node).occupies(v.owner.Node)
}

// mustMapAgain is [seatView.mustMapAgain] for the owner, unless a role change remaps the seat anyway.
func (v *view) mustMapAgain() bool {
	return v.owner.mustMapAgain() && (!v.changesRole() || v.mustDemote())
}

func (v *view) changesRole() bool {
	return v.owner.Epoch > 0 && v.owner.Role != v.d.Intent.Role
}

// mustDemote reports whether the site owns the directory but should not. A master must end the ownership in the journal
// before the directory can follow a peer.
func (v *view) mustDemote() bool {
	return v.changesRole() && v.d.Intent.Role == events.Slave && v.a.Owned
}

// mustResync reports whether the target hosts a replica that it acquired before the latest resync request.
func (v *view) mustResync() bool {
	h := v.owner.host()
	return h != nil && v.owner.Role == events.Slave && h.Resync < v.d.Resync.Wanted
}

// promotes reports whether an acquire as master would take over the ownership.
func (v *view) promotes() bool { return v.d.Intent.Promoted && !v.a.Owned }

// proposes reports whether a proposed promotion is in force.
func (v *view) proposes() bool {
	p := v.d.Proposal
	return p.Sequence > 0 && (p.HasTimer || v.now.Sub(p.At).Abs() < ProposalTimeout)
}

// roleChangeFailed reports whether the role change in progress has failed permanently.
func (v *view) roleChangeFailed() bool {
	f := v.owner.failure()
	if f == nil || isTransient(f.Code) && f.Count < refuseAfter && !v.noCompleteCopy(f) || v.d.Intent.Force && v.hasBetterCopy() {
		return false
	}
	if v.d.Intent.Role == events.Slave {
		return v.mustDemote() && f.Demote
	}
	return v.promotes() && (f.Release || f.Assignment.Role == events.Master)
}

// isTransient reports whether a failure may clear by itself.
func isTransient(c fault.Code) bool {
	switch c {
	case fault.Timeout, fault.Internal, fault.NoSpace, fault.Fenced, fault.NotReady, fault.NoQuorum:
		return true
	}
	return false
}

// failsHere reports whether a replica keeps failing at its node and another node is available.
func (v *view) failsHere() bool {
	f := v.owner.failure()
	return v.d.Intent.Role == events.Slave && f != nil && !f.Release && f.Count >= moveAfter && !v.cluster.governs() &&
		v.leastLoadedNode(events.Slave, v.owner.Node) != ""
}

// choose returns the node for the owner in a role, or "". It prefers the current node, which has the copy, unless that
// node is down or its copy is incomplete.
func (v *view) choose(role events.Role) string {
	if role == events.Master && v.s.isUnbuiltClone(v.d) {
		return v.s.cloneBuilder(v.d.ClonedFrom)
	}
	if node, decided := v.cluster.choose(role); decided {
		return node
	}
	if twin := v.intactTwin(); role == events.Master && twin != "" {
		return twin
	}
	if node := v.owner.Node; node != "" && (role == events.Slave || !v.promotesElsewhere()) {
		if _, alive := v.s.Instances[Key{node, events.ServiceOf(role)}]; alive {
			return node
		}
	}
	if role == events.Master || v.primaryUnreachable() {
		if node := v.bestCopyNode(role); node != "" {
			return node
		}
	}
	return v.leastLoadedNode(role, "")
}

func (v *view) canPlace(role events.Role) bool { return v.choose(role) != "" }
