package policy

import "tidemark/events"

// lacksFence reports whether the log would still take the word of a holder that is gone. A directory that
// was forgotten is given to nobody.
func (v *seatView) lacksFence(h Holder) bool {
	return !v.forgotten && !v.alive(occupantOf(h.Assignment)) && h.Assignment.Epoch > v.Fenced
}

// unfenced returns who may hold the seat though its incarnation is gone, until the log
// refuses what it still says: of several, the one with the greatest epoch, because a fence
// covers every epoch of its seat before its own.
func (v *seatView) unfenced() *Holder {
	var newest *Holder
	for _, h := range v.occupancy.Holders {
		if v.lacksFence(h) && (newest == nil || newest.before(h)) {
			newest = &h
		}
	}
	return newest
}

func (v *seatView) mustFence() bool { return v.unfenced() != nil }

// before orders holders by epoch, and those of one epoch in a fixed order.
func (h *Holder) before(o Holder) bool {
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

// fenceOf returns the fence that must stand in POSITIONS before a fact is published; nil if there is none.
func fenceOf(fact events.Fact) *events.PositionsFenced {
	switch f := fact.(type) {
	case *events.DirectoryFenced:
		return &events.PositionsFenced{Directory: f.Directory, Epoch: f.Epoch, At: f.At}
	case *events.CopyFenced:
		return &events.PositionsFenced{Directory: f.Directory, Node: f.Node, Epoch: f.Epoch, At: f.At}
	}
	return nil
}

// mustMapAgain reports whether the seat's epoch was fenced and its node lives, as a new
// incarnation: that keeps the seat, because it has the copy, with an epoch of its own.
func (v *seatView) mustMapAgain() bool { return v.targetLives() && v.Epoch <= v.Fenced && !v.forgotten }

func (v *seatView) mapAgain() events.Fact { return v.mapTo(v.Node, v.Role) }
