package state

import (
	"iter"

	"tidemark/events"
)

// Mapping is the set of seats of a directory, at most one for each node.
type Mapping struct {
	// Owner is the seat whose host writes the site's journal. Its epoch is zero before the first mapping.
	Owner Seat
	// Copies are the other seats, by node. A vacated seat stays, to preserve its epoch and fence.
	Copies map[string]Seat
	// Faults counts consecutive owners that were replaced as faulty soon after they took over.
	Faults int
}

// Seat is the place of one host in a mapping.
type Seat struct {
	Node  string
	Role  events.Role
	Epoch uint64
	At    events.Instant // when the node got the seat; remapping to the same node preserves it
	// Since is the first epoch whose copy reports count. It excludes those of earlier incarnations.
	Since uint64
	// Replaces is the node whose copy is dropped once this one is healthy.
	Replaces string
	// Failed is set if the node was the owner and was replaced as faulty.
	Failed bool
	// Fenced is the highest epoch whose hosts are fenced off this seat; see "Fencing" in the package comment.
	Fenced uint64
	// Copy is set on all seats but the owner's. Vacated is set when a copy is no longer wanted.
	Copy, Vacated bool
}

// key returns the instance that should host the seat.
func (s Seat) key() Key {
	return Key{s.Node, events.Assignment{Role: s.Role, Copy: s.Copy}.Service()}
}

// wanted reports whether the seat should have a host.
func (s Seat) wanted() bool { return s.Epoch > 0 && !s.Vacated }

// all returns the seats, in no order.
func (m Mapping) all() iter.Seq[Seat] {
	return func(yield func(Seat) bool) {
		for _, seat := range m.Copies {
			if !yield(seat) {
				return
			}
		}
		yield(m.Owner)
	}
}

// epoch returns the highest epoch of any seat.
func (m Mapping) epoch() (newest uint64) {
	for seat := range m.all() {
		newest = max(newest, seat.Epoch)
	}
	return newest
}

// copyAt returns the standby's seat at a node, or a vacated seat if the node never had one.
func (m Mapping) copyAt(node string) Seat {
	if seat, ok := m.Copies[node]; ok {
		return seat
	}
	return Seat{Node: node, Copy: true, Vacated: true}
}

func (m *Mapping) setCopy(seat Seat) {
	if m.Copies == nil {
		m.Copies = map[string]Seat{}
	}
	m.Copies[seat.Node] = seat
}

// hasSeat reports whether a node has a seat.
func (m Mapping) hasSeat(node string) bool {
	return (m.Owner.wanted() && m.Owner.Node == node) || m.copyAt(node).wanted()
}

// hasCopies reports whether any node but the owner's has a seat.
func (m Mapping) hasCopies() bool {
	for _, seat := range m.Copies {
		if seat.wanted() {
			return true
		}
	}
	return false
}

// isBeingReplaced reports whether another copy is mapped to replace the one at a node.
func (m Mapping) isBeingReplaced(node string) bool {
	for _, seat := range m.Copies {
		if seat.wanted() && seat.Replaces == node {
			return true
		}
	}
	return false
}

// onlyFences returns the mapping for a new directory that reuses this one's ID. It keeps the owner's fence, and each
// standby's seat as vacated, with its epoch and fence.
func (m Mapping) onlyFences() Mapping {
	kept := Mapping{Owner: Seat{Fenced: m.Owner.Fenced}}
	for _, seat := range m.Copies {
		seat.Vacated = true
		kept.setCopy(seat)
	}
	return kept
}

// evolveMapping applies a fact about a seat.
func (s *State) evolveMapping(fact events.Fact) {
	switch f := fact.(type) {
	case *events.DirectoryMapped:
		s.changeDirectory(f.Directory, func(d *Directory) { s.mapOwner(d, f) })
	case *events.DirectoryFenced:
		s.changeDirectory(f.Directory, func(d *Directory) { d.Mapping.Owner.Fenced = max(d.Mapping.Owner.Fenced, f.Epoch) })
	case *events.CopyMapped:
		s.changeDirectory(f.Directory, func(d *Directory) { s.mapCopy(d, f) })
	case *events.CopyUnmapped:
		s.changeDirectory(f.Directory, func(d *Directory) { s.vacate(d, f.Node) })
	case *events.CopyFenced:
		s.changeDirectory(f.Directory, func(d *Directory) {
			seat := d.Mapping.copyAt(f.Node)
			seat.Fenced = max(seat.Fenced, f.Epoch)
			d.Mapping.setCopy(seat)
		})
	}
}

// remapped returns the seat as it is after f has assigned it a node, a role and a new epoch. If the node stays the
// same, the seat remembers which copy it replaces and whether it has failed as the owner. The node's earlier reports on
// its copy also stay valid (Since), unless the seat was fenced.
func (s Seat) remapped(f *events.DirectoryMapped) Seat {
	next := Seat{Node: f.Node, Role: f.Role, Epoch: f.Epoch, At: f.At, Since: f.Epoch, Replaces: f.Replaces, Fenced: s.Fenced, Copy: s.Copy}
	if s.wanted() && s.Node == f.Node {
		next.Replaces = s.Replaces
		next.Failed = s.Failed
		if s.Epoch > s.Fenced {
			next.Since = s.Since
		}
	}
	// At is when the node got the seat, so it stays if the same service of the same node keeps the seat.
	if !s.Vacated && s.key() == next.key() {
		next.At = s.At
	}
	return next
}

// mapOwner moves the owner's seat of d to the node, role and epoch in f, and updates the nodes' loads. It ignores f
// unless the epoch is new. If the new owner's node had a standby's seat, that seat is given up. In a take-over, the old
// owner's node becomes a standby.
func (s *State) mapOwner(d *Directory, f *events.DirectoryMapped) {
	if f.Epoch <= d.Mapping.epoch() {
		return
	}
	next := d.Mapping.Owner.remapped(f)
	if before := d.Mapping.copyAt(f.Node); before.wanted() {
		next.Since = before.Since // the node's reports as a standby still count
	}
	s.vacate(d, f.Node)
	if formerOwner, ok := d.Mapping.formerOwnerSeat(f); ok {
		s.addLoad(d, formerOwner, 1)
		d.Mapping.setCopy(formerOwner)
		d.Mapping.countFault(f)
	}
	s.moveLoad(d, d.Mapping.Owner, next)
	s.unmap(d)
	d.Mapping.Owner = next
	if next.Role == events.Master {
		d.Owned = true
	}
	s.recordMapped(d)
}

func (s *State) recordMapped(d *Directory) {
	k := d.Mapping.Owner.key()
	if s.Mapped[k] == nil {
		s.Mapped[k] = map[events.DirectoryID]bool{}
	}
	s.Mapped[k][d.ID] = true
}

// formerOwnerSeat returns the standby's seat that the previous owner's node gets when f gives the owner's seat to
// another node. It returns false if f is not such a take-over.
func (m Mapping) formerOwnerSeat(f *events.DirectoryMapped) (Seat, bool) {
	from := m.Owner
	if f.TakeOver == nil {
		return Seat{}, false
	}
	hadOwner := from.wanted() && from.Node != ""
	if !hadOwner || from.Node == f.Node {
		return Seat{}, false
	}
	// A take-over skips one epoch (see passTo), and this seat gets the skipped epoch.
	return Seat{
		Node: from.Node, Role: events.Master, Epoch: f.Epoch - 1, At: f.At, Since: f.Epoch - 1,
		Failed: f.TakeOver.Why == events.OwnerFaulty, Fenced: m.copyAt(from.Node).Fenced, Copy: true,
	}, true
}

// countFault updates Faults, the number of consecutive owners that were replaced as faulty, for the take-over f. A
// take-over for another reason clears the count. The count restarts at 1 if the faulty owner had served for a long
// time.
func (m *Mapping) countFault(f *events.DirectoryMapped) {
	switch {
	case f.TakeOver.Why != events.OwnerFaulty:
		m.Faults = 0
	case f.At.Sub(m.Owner.At) > 2*replaceDelay:
		m.Faults = 1
	default:
		m.Faults++
	}
}

// unmap removes a directory from the index Mapped.
func (s *State) unmap(d *Directory) {
	k := d.Mapping.Owner.key()
	delete(s.Mapped[k], d.ID)
	if len(s.Mapped[k]) == 0 {
		delete(s.Mapped, k)
	}
}

// mapCopy gives the node in f a standby's seat of d, or changes the role and epoch of that seat, and updates the nodes'
// loads. It ignores f if the epoch is not new, or if the node is the owner's.
func (s *State) mapCopy(d *Directory, f *events.CopyMapped) {
	if f.Epoch <= d.Mapping.epoch() || f.Node == "" || f.Node == d.Mapping.Owner.Node {
		return
	}
	before := d.Mapping.copyAt(f.Node)
	next := before.remapped((*events.DirectoryMapped)(f))
	s.moveLoad(d, before, next)
	d.Mapping.setCopy(next)
	if next.Role.Soft() { // a soft copy is additional: it neither replaces nor is replaced
		s.clearReplacement(d, next.Node)
		s.clearReplacement(d, next.Replaces)
	}
}

// vacate gives up the standby's seat at a node, if it has one.
func (s *State) vacate(d *Directory, node string) {
	if seat := d.Mapping.copyAt(node); seat.wanted() {
		s.addLoad(d, seat, -1)
		seat.Vacated = true
		d.Mapping.setCopy(seat)
	}
	s.clearReplacement(d, node)
}

// clearReplacement clears Replaces in every seat that was mapped to replace a node's copy.
func (s *State) clearReplacement(d *Directory, node string) {
	for _, seat := range d.Mapping.Copies {
		if seat.Replaces == node && node != "" {
			s.addLoad(d, seat, -1)
			seat.Replaces = ""
			s.addLoad(d, seat, 1)
			d.Mapping.setCopy(seat)
		}
	}
}
