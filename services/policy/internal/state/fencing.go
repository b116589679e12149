package state

import (
	"slices"

	"tidemark/events"
)

// lacksFence reports whether a host is gone but the log would still accept its updates. A forgotten directory gets no
// new host, and so needs no fence.
func (v *seatView) lacksFence(h Host) bool {
	return !v.forgotten && !v.alive(occupantOf(h.Assignment)) && h.Assignment.Epoch > v.Fenced
}

// unfenced returns the host that is gone and not fenced yet, or nil. Of several it returns the one with the highest
// epoch, because a fence covers all earlier epochs of its seat.
func (v *seatView) unfenced() *Host {
	var newest *Host
	for _, h := range v.occupancy.Hosts {
		if v.lacksFence(h) && (newest == nil || newest.before(h)) {
			newest = &h
		}
	}
	return newest
}

func (v *seatView) mustFence() bool { return v.unfenced() != nil }

// before orders hosts by epoch, and deterministically within an epoch.
func (h *Host) before(o Host) bool {
	if h.Assignment.Epoch != o.Assignment.Epoch {
		return h.Assignment.Epoch < o.Assignment.Epoch
	}
	return h.Assignment.Operation < o.Assignment.Operation
}

func (v *seatView) fence() events.Fact {
	a := v.unfenced().Assignment
	f := &events.DirectoryFenced{
		Directory: v.d.ID, Pool: v.d.Name.Pool,
		Node: a.Node, Service: a.Service(), Incarnation: a.Incarnation, Epoch: a.Epoch, At: v.now,
	}
	if v.Copy {
		return (*events.CopyFenced)(f)
	}
	return f
}

// FenceOf returns the fence that must be in POSITIONS before a fact is published, or nil.
func FenceOf(fact events.Fact) *events.PositionsFenced {
	switch f := fact.(type) {
	case *events.DirectoryFenced:
		return &events.PositionsFenced{Directory: f.Directory, Epoch: f.Epoch, At: f.At}
	case *events.CopyFenced:
		return &events.PositionsFenced{Directory: f.Directory, Node: f.Node, Epoch: f.Epoch, At: f.At}
	}
	return nil
}

// mustMapAgain reports whether the seat's epoch is fenced and its node runs a new incarnation. The node keeps the seat,
// because it has the copy, but needs a new epoch.
func (v *seatView) mustMapAgain() bool { return v.targetAlive() && v.Epoch <= v.Fenced && !v.forgotten }

func (v *seatView) mapAgain() events.Fact { return v.mapTo(v.Node, v.Role) }

// NeedsFence reports whether the host that f is meant for is still unfenced.
func (s *State) NeedsFence(f *events.PositionsFenced) bool {
	v := newView(s, f.Directory, f.At, "")
	if v == nil {
		return false
	}
	h := v.seat(f.Seat()).unfenced()
	return h != nil && h.Assignment.Epoch == f.Epoch
}

// DueFences returns the fences that must be stored before the next step of the given directories.
func (s *State) DueFences(ids []events.DirectoryID, at events.Instant) (due []*events.PositionsFenced) {
	for _, id := range ids {
		v := newView(s, id, at, "")
		if v == nil || !v.owner.mustFence() && !slices.ContainsFunc(v.copySeats(), (*seatView).mustFence) {
			continue
		}
		if f := FenceOf(Decide(s, id, at, "").Fact); f != nil {
			due = append(due, f)
		}
	}
	return due
}
