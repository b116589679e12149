package policy

import (
	"iter"

	"tidemark/events"
)

// Mapping says who is to hold a directory: a set of seats, at most one at a node.
type Mapping struct {
	// Owner is the seat of who writes the site's journal; its epoch is zero before the first mapping.
	Owner Seat
	// Copies are the other seats, by node. A vacated one stays, for its epoch and its fence.
	Copies map[string]Seat
	// Faults is how many owners in a row gave way because they were faulty, each soon after it came.
	Faults int
}

// Seat is the place of one holder in a mapping.
type Seat struct {
	Node  string
	Role  events.Role
	Epoch uint64
	At    events.Instant // when the node got the seat: mapped to it again, it keeps this
	// Since is the epoch from which on what the node reports of its copy counts: not that of an incarnation before.
	Since uint64
	// Replaces is the node whose copy is given up once this one is sound.
	Replaces string
	// Failed is set if the node was the owner before, and gave way because it was faulty.
	Failed bool
	// Fenced is the greatest epoch whose holders of this seat can say nothing any more; see fencing.go.
	Fenced uint64
	// Copy is set unless it is the owner's, and Vacated when a copy is wanted no longer.
	Copy, Vacated bool
}

// key names the service that is to hold the seat.
func (s Seat) key() Key {
	return Key{s.Node, events.Assignment{Role: s.Role, Copy: s.Copy}.Service()}
}

// wanted reports whether somebody is to hold the seat.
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

// epoch is that of the newest mapping of any seat.
func (m Mapping) epoch() (newest uint64) {
	for seat := range m.all() {
		newest = max(newest, seat.Epoch)
	}
	return newest
}

// copyAt returns the seat of the copy at a node, a vacated one if there never was any.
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

// seats reports whether a node has a seat.
func (m Mapping) seats(node string) bool {
	return m.Owner.wanted() && m.Owner.Node == node || m.copyAt(node).wanted()
}

// hasCopies reports whether anybody but the owner has a seat.
func (m Mapping) hasCopies() bool {
	for _, seat := range m.Copies {
		if seat.wanted() {
			return true
		}
	}
	return false
}

// replaces reports whether a copy is to take the place of that at a node.
func (m Mapping) replaces(node string) bool {
	for _, seat := range m.Copies {
		if seat.wanted() && seat.Replaces == node {
			return true
		}
	}
	return false
}

// fences returns what outlives a directory, for one that takes its id: no seat, and all fences.
func (m Mapping) fences() Mapping {
	left := Mapping{Owner: Seat{Fenced: m.Owner.Fenced}}
	for _, seat := range m.Copies {
		seat.Vacated = true
		left.setCopy(seat)
	}
	return left
}

// evolveMapping adds a fact about a seat.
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

// remapped returns the seat as a mapping leaves it.
func (s Seat) remapped(f *events.DirectoryMapped) Seat {
	next := Seat{Node: f.Node, Role: f.Role, Epoch: f.Epoch, At: f.At, Since: f.Epoch, Replaces: f.Replaces, Fenced: s.Fenced, Copy: s.Copy}
	if s.wanted() && s.Node == f.Node {
		next.Replaces, next.Failed = s.Replaces, s.Failed
		if s.Epoch > s.Fenced {
			next.Since = s.Since
		}
	}
	if !s.Vacated && s.key() == next.key() {
		next.At = s.At
	}
	return next
}

// mapOwner takes a mapping over if its epoch is newer. A copy at the owner's new node gives way.
func (s *State) mapOwner(d *Directory, f *events.DirectoryMapped) {
	if f.Epoch <= d.Mapping.epoch() {
		return
	}
	next := d.Mapping.Owner.remapped(f)
	if before := d.Mapping.copyAt(f.Node); before.wanted() {
		next.Since = before.Since
	}
	s.vacate(d, f.Node)
	if left, ok := d.Mapping.leftBy(f); ok {
		s.load(d, left, 1)
		d.Mapping.setCopy(left)
		d.Mapping.countFault(f)
	}
	s.moveLoad(d, d.Mapping.Owner, next)
	s.unmap(d)
	d.Mapping.Owner, d.Owned = next, d.Owned || next.Role == events.Master
	if s.Mapped[next.key()] == nil {
		s.Mapped[next.key()] = map[events.DirectoryID]bool{}
	}
	s.Mapped[next.key()][d.ID] = true
}

// leftBy returns the seat that the owner's node keeps after a take-over.
func (m Mapping) leftBy(f *events.DirectoryMapped) (Seat, bool) {
	from := m.Owner
	if f.TakeOver == nil || !from.wanted() || from.Node == "" || from.Node == f.Node {
		return Seat{}, false
	}
	return Seat{
		Node: from.Node, Role: events.Master, Epoch: f.Epoch - 1, At: f.At, Since: f.Epoch - 1,
		Failed: f.TakeOver.Why == events.OwnerFaulty, Fenced: m.copyAt(from.Node).Fenced, Copy: true,
	}, true
}

func (m *Mapping) countFault(f *events.DirectoryMapped) {
	switch {
	case f.TakeOver.Why != events.OwnerFaulty:
		m.Faults = 0
	case f.At.Sub(m.Owner.At) > 2*replaceTime:
		m.Faults = 1
	default:
		m.Faults++
	}
}

func (s *State) unmap(d *Directory) {
	k := d.Mapping.Owner.key()
	if delete(s.Mapped[k], d.ID); len(s.Mapped[k]) == 0 {
		delete(s.Mapped, k)
	}
}

// mapCopy takes a mapping over if its epoch is newer, and its node is not the owner's.
func (s *State) mapCopy(d *Directory, f *events.CopyMapped) {
	if f.Epoch <= d.Mapping.epoch() || f.Node == "" || f.Node == d.Mapping.Owner.Node {
		return
	}
	before := d.Mapping.copyAt(f.Node)
	next := before.remapped((*events.DirectoryMapped)(f))
	s.moveLoad(d, before, next)
	d.Mapping.setCopy(next)
	if next.Role.Soft() { // it is one more: it neither gives way nor takes a place
		s.replaced(d, next.Node)
		s.replaced(d, next.Replaces)
	}
}

func (s *State) vacate(d *Directory, node string) {
	if seat := d.Mapping.copyAt(node); seat.wanted() {
		s.load(d, seat, -1)
		seat.Vacated = true
		d.Mapping.setCopy(seat)
	}
	s.replaced(d, node)
}

// replaced notes that nothing is left to replace at a node.
func (s *State) replaced(d *Directory, node string) {
	for _, seat := range d.Mapping.Copies {
		if seat.Replaces == node && node != "" {
			s.load(d, seat, -1)
			seat.Replaces = ""
			s.load(d, seat, 1)
			d.Mapping.setCopy(seat)
		}
	}
}
