package policy

import (
	"cmp"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// mayBecome returns an error if a directory cannot be given a role.
func (v *view) mayBecome(role events.Role) error {
	if role == events.Slave && v.s.unbuilt(v.d) {
		return fault.New(fault.NotReady, "the clone %s is not built yet", v.d.Name)
	}
	if role == events.Master {
		return cmp.Or(v.promotable(), v.placeable(role))
	}
	return v.placeable(role)
}

// placeable returns an error if no node could hold a directory in a role, or none with its
// newest copy.
func (v *view) placeable(role events.Role) error {
	if role == events.Master && v.copies.copyLacksJournal() {
		return fault.New(fault.NotReady, "the newest copy of %s is at node %s, where no journal service runs: start one there", v.d.Name, v.owner.Node)
	}
	if v.canPlace(role) {
		return nil
	}
	return fault.New(fault.NotReady, "no node runs the %s service, which would hold %s then", events.ServiceOf(role), v.d.Name)
}

// damaged reports whether the copy cannot be opened where the directory is mapped to. It is in its
// role all the same, and says what it needs.
func (v *seatView) damaged() bool {
	f := v.failure()
	return f != nil && f.Code == fault.Corrupt
}
