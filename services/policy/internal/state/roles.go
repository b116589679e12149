package state

import (
	"cmp"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// CheckRole returns an error if a directory cannot take a role.
func (s *State) CheckRole(id events.DirectoryID, role events.Role, now events.Instant) error {
	v := newView(s, id, now, "")
	if role == events.Slave && v.s.isUnbuiltClone(v.d) {
		return fault.New(fault.NotReady, "the clone %s is not built yet", v.d.Name)
	}
	if role == events.Master {
		return cmp.Or(v.checkPromotable(), v.checkPlaceable(role))
	}
	return v.checkPlaceable(role)
}

// checkPlaceable returns an error if no node can host the directory in a role, or the node with its newest copy cannot.
func (v *view) checkPlaceable(role events.Role) error {
	if role == events.Master && v.copyLacksJournal() {
		return fault.New(fault.NotReady, "the newest copy of %s is at node %s, where no journal service runs: start one there", v.d.Name, v.owner.Node)
	}
	if v.canPlace(role) {
		return nil
	}
	return fault.New(fault.NotReady, "no node runs the %s service, which would hold %s then", events.ServiceOf(role), v.d.Name)
}

// OwnerIsCorrupt reports whether a directory's copy cannot be opened at the owner's node. The directory has its role
// nevertheless, and its status shows the needed repair.
func (s *State) OwnerIsCorrupt(id events.DirectoryID) bool {
	f := newView(s, id, 0, "").owner.failure()
	return f != nil && f.Code == fault.Corrupt
}

// IsPromoting reports whether a directory's promotion is requested and not complete yet.
func (s *State) IsPromoting(id events.DirectoryID) bool { return newView(s, id, 0, "").promotes() }

// HasProposal reports whether a proposed promotion of a directory is in force.
func (s *State) HasProposal(id events.DirectoryID, now events.Instant) bool {
	return newView(s, id, now, "").proposes()
}

// OwnerIsSettled reports whether a directory's owner has acquired it where and as it is mapped.
func (s *State) OwnerIsSettled(id events.DirectoryID) bool {
	return newView(s, id, 0, "").owner.settled()
}

// ResyncSettled reports whether a resync command can stop waiting: the host has received the request, or no host can
// receive it now.
func (s *State) ResyncSettled(id events.DirectoryID, number uint64, now events.Instant) bool {
	v := newView(s, id, now, "")
	if v == nil || v.owner.forgotten {
		return true
	}
	if h := v.owner.host(); v.owner.settled() && h.Resync >= number {
		return true
	}
	d := v.decide()
	return d.Stalled || d.Wake > 0
}
