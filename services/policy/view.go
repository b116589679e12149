package policy

import (
	"cmp"
	"maps"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// view is one directory in the light of everything else. Its own methods are about the owner's seat:
// its role, and the node that it goes to.
type view struct {
	s   *State
	d   *Directory
	a   *Assignments
	now events.Instant

	owner  seatView
	copies copyView
	placer placer
	// cluster is nil unless it was said which copies the directory is to have.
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
	v := &view{s, d, a, now, seatView{d.Mapping.Owner, s, d, &a.Owner, now, operation, !known}, copyView{s, d, a}, placer{s, d}, nil}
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

// copySeats returns the seats of copies that were ever mapped or asked about, by node. The one that the owner
// waits for comes first.
func (v *view) copySeats() (seats []*seatView) {
	if len(v.d.Mapping.Copies)+len(v.a.Others) == 0 {
		return nil // as most have it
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

// seat returns a seat by its name.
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

// awaitsCopySeat reports whether the owner's node has yet to let go of the directory as a copy.
func (v *view) awaitsCopySeat() bool {
	return v.a.Others[v.owner.Node] != nil && v.owner.targetLives() && v.copySeat(v.owner.Node).occupies(v.owner.Node)
}

// mustMapAgain is that of the seat, unless a change of role maps it anyway.
func (v *view) mustMapAgain() bool {
	return v.owner.mustMapAgain() && (!v.changesRole() || v.mustDemote())
}

func (v *view) changesRole() bool {
	return v.owner.Epoch > 0 && v.owner.Role != v.d.Intent.Role
}

// mustDemote reports whether the site owns the directory and should not: the ownership is
// ended in the journal, by a master, before anyone follows.
func (v *view) mustDemote() bool {
	return v.changesRole() && v.d.Intent.Role == events.Slave && v.a.Owned
}

// mustResync reports whether the target holds a replica, and was not told of the newest
// resync as it was asked to acquire it.
func (v *view) mustResync() bool {
	h := v.owner.holder()
	return h != nil && v.owner.Role == events.Slave && h.Resync < v.d.Resync.Wanted
}

// promotes reports whether an acquire as master takes the ownership over.
func (v *view) promotes() bool { return v.d.Intent.Promoted && !v.a.Owned }

// proposes reports whether the other sites are being asked for their consent.
func (v *view) proposes() bool {
	p := v.d.Proposal
	return p.Sequence > 0 && (p.Heard || v.now.Sub(p.At).Abs() < proposalTime)
}

// refused reports whether the change of role that is under way failed for good.
func (v *view) refused() bool {
	f := v.owner.failure()
	if f == nil || passing(f.Code) && f.Count < refuseAfter && !v.nothingComplete(f) || v.d.Intent.Force && v.belongsToACopy() {
		return false
	}
	if v.d.Intent.Role == events.Slave {
		return v.mustDemote() && f.Demote
	}
	return v.promotes() && (f.Release || f.Assignment.Role == events.Master)
}

// passing reports whether a failure may pass by itself.
func passing(c fault.Code) bool {
	switch c {
	case fault.Timeout, fault.Internal, fault.NoSpace, fault.Fenced, fault.NotReady, fault.NoQuorum:
		return true
	}
	return false
}

// failsHere reports whether a replica is better off at another node.
func (v *view) failsHere() bool {
	f := v.owner.failure()
	return v.d.Intent.Role == events.Slave && f != nil && !f.Release && f.Count >= moveAfter && !v.cluster.governs() &&
		v.placer.pick(events.Slave, v.owner.Node) != ""
}

// choose keeps the present node if it lives: it has the copy, unless that is not complete.
func (v *view) choose(role events.Role) string {
	if role == events.Master && v.s.unbuilt(v.d) {
		return v.s.builder(v.d.ClonedFrom)
	}
	if node, decided := v.cluster.choose(role); decided {
		return node
	}
	if twin := v.wholeTwin(); role == events.Master && twin != "" {
		return twin
	}
	if node := v.owner.Node; node != "" && (role == events.Slave || !v.savedElsewhere()) {
		if _, lives := v.s.Instances[Key{node, events.ServiceOf(role)}]; lives {
			return node
		}
	}
	if role == events.Master || v.unheard() {
		if node := v.copies.copyFor(role); node != "" {
			return node
		}
	}
	return v.placer.pick(role, "")
}

func (v *view) canPlace(role events.Role) bool { return v.choose(role) != "" }
