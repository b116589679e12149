package state

import (
	"fmt"

	"tidemark/events"
)

// CheckDecided is a safety check of a fact that [Decide] has returned. It returns an error if the fact would reuse an
// epoch, give a seat two hosts, or let two seats use one node's files of a directory. The order of Decide's rules
// excludes all of that, whatever the streams contain, so an error means a bug.
func (s *State) CheckDecided(fact events.Fact) error {
	switch f := fact.(type) {
	case *events.AcquireRequested:
		return newView(s, f.Directory, f.At, "").checkAcquire(f.Assignment)
	case *events.DirectoryMapped:
		return s.checkEpoch(f)
	case *events.CopyMapped:
		return s.checkEpoch((*events.DirectoryMapped)(f))
	}
	return nil
}

func (s *State) checkEpoch(f *events.DirectoryMapped) error {
	if d := s.Directories[f.Directory]; d != nil && f.Epoch <= max(d.Mapping.epoch(), s.Epochs[d.Name]) {
		return fmt.Errorf("broken invariant: node %s would get epoch %d, which is not new", f.Node, f.Epoch)
	}
	return nil
}

// checkAcquire returns an error if another host may still hold the assignment's seat, or if the node may still hold its
// other seat.
func (v *view) checkAcquire(a events.Assignment) error {
	seat, other := &v.owner, v.copySeat(a.Node)
	if a.Copy {
		seat, other = other, seat
	}
	for o, h := range seat.occupancy.Hosts {
		if o != occupantOf(a) && (seat.alive(o) || seat.lacksFence(h)) {
			return fmt.Errorf("broken invariant: node %s would acquire a seat that node %s may hold in epoch %d", a.Node, o.Node, h.Assignment.Epoch)
		}
	}
	if other.occupies(a.Node) {
		return fmt.Errorf("broken invariant: node %s would hold two seats", a.Node)
	}
	return nil
}
