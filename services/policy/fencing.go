package policy

import "tidemark/events"

// unfenced returns who may hold the directory though its incarnation is gone, until the log
// refuses what it still says: of several, the one with the greatest epoch, because a fence
// covers every epoch before its own. A directory that was forgotten is given to nobody.
func (v *view) unfenced() *Holder {
	var newest *Holder
	for seat, h := range v.a.Holders {
		if v.forgotten || v.alive(seat) || h.Assignment.Epoch <= v.d.Fenced {
			continue
		}
		if newest == nil || newest.before(h) {
			newest = &h
		}
	}
	return newest
}

// before orders holders by epoch, and those of one epoch in a fixed order.
func (h *Holder) before(o Holder) bool {
	if h.Assignment.Epoch != o.Assignment.Epoch {
		return h.Assignment.Epoch < o.Assignment.Epoch
	}
	return h.Assignment.Operation < o.Assignment.Operation
}

func (v *view) fence() events.Fact {
	seat, epoch := seatOf(v.unfenced().Assignment), v.unfenced().Assignment.Epoch
	return &events.DirectoryFenced{
		Directory: v.d.ID, Pool: v.d.Name.Pool,
		Node: seat.Node, Service: seat.Service, Incarnation: seat.Incarnation, Epoch: epoch, At: v.now,
	}
}

// mustMapAgain reports whether the mapping's epoch was fenced and its node lives, as a new
// incarnation: that keeps the directory, because it has the copy, with an epoch of its own.
// A change of role maps it anyway.
func (v *view) mustMapAgain() bool {
	return v.targetLives() && v.d.Mapping.Epoch <= v.d.Fenced && !v.forgotten && (!v.changesRole() || v.mustDemote())
}

func (v *view) mapAgain() events.Fact { return v.mapTo(v.d.Mapping.Node, v.d.Mapping.Role) }
