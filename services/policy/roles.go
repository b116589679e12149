package policy

import (
	"cmp"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// CheckRole returns an error if a directory cannot take a role.
func (v *view) mayBecome(role events.Role) error {
	if role == events.Slave && v.s.unbuilt(v.d) {
		return fault.New(fault.NotReady, "the clone %s is not built yet", v.d.Name)
	}
	if role == events.Master {
		return cmp.Or(v.promotable(), v.placeable(role))
	}
	return v.placeable(role)
}

// checkPlaceable returns an error if no node can host the directory in a role, or the node with its newest copy cannot.
func (v *view) placeable(role events.Role) error {
	if role == events.Master && v.copies.copyLacksJournal() {
		return fault.New(fault.NotReady, "the newest copy of %s is at node %s, where no journal service runs: start one there", v.d.Name, v.owner.Node)
	}
	if v.canPlace(role) {
		return nil
	}
	return fault.New(fault.NotReady, "no node runs the %s service, which would hold %s then", events.ServiceOf(role), v.d.Name)
}

// OwnerIsCorrupt reports whether a directory's copy cannot be opened at the owner's node. The directory has its role
// nevertheless, and its status shows the needed repair.
func (v *seatView) damaged() bool {
	f := v.failure()
	return f != nil && f.Code == fault.Corrupt
}
