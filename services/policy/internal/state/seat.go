package state

import (
	"cmp"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/wait"
)

// seatView is one seat of a directory with its context. It has the logic that the owner's and the standbys' seats
// share.
type seatView struct {
	Seat
	s         *State
	d         *Directory
	occupancy *Occupancy
	now       events.Instant
	operation string
	forgotten bool // the directory's removal is complete
}

func (v *seatView) alive(o Occupant) bool {
	i, ok := v.s.Instances[Key{o.Node, o.Service}]
	return ok && i.Incarnation == o.Incarnation
}

// hasPending reports whether a live instance has an unacknowledged request.
func (v *seatView) hasPending() bool { return v.hasPendingOf(true) || v.hasPendingOf(false) }

// hasPendingOf reports whether a running service has yet to acknowledge a request for the seat. If release is true,
// only releases count, and otherwise only acquires. A request to discard an old copy never counts, because its
// recipient does not have the directory open.
func (v *seatView) hasPendingOf(release bool) bool {
	for _, r := range v.occupancy.Pending {
		if r.Release == release && !r.Discard && v.alive(occupantOf(r.Assignment)) {
			return true
		}
	}
	return false
}

// target returns the incarnation (one run of a node's service) that should host the seat. The bool is false if that
// service is not running, or the seat is vacant.
func (v *seatView) target() (Occupant, bool) {
	k := v.key()
	i, ok := v.s.Instances[k]
	return Occupant{k.Node, k.Service, i.Incarnation}, ok && v.wanted()
}

func (v *seatView) targetAlive() bool {
	_, alive := v.target()
	return alive
}

// host returns the record of the host at the seat's assigned node. It returns nil unless the service that runs there
// now has been asked to acquire the seat and may have the copy open.
func (v *seatView) host() *Host {
	target, alive := v.target()
	if h, ok := v.occupancy.Hosts[target]; ok && alive {
		return &h
	}
	return nil
}

// hostAcquired reports whether the target has acknowledged an acquire, in any epoch.
func (v *seatView) hostAcquired() bool {
	h := v.host()
	return h != nil && h.Acquired
}

// settled reports whether the seat's assigned node has acquired the seat in the current epoch, and has not been asked
// to release it since.
func (v *seatView) settled() bool {
	h := v.host()
	if h == nil {
		return false
	}
	return h.Acquired && !h.ReleaseRequested && h.Assignment.Epoch == v.Epoch
}

// firstHost returns the seat's first live host, ordered by node and role, or nil. It considers only the hosts for which
// the function counts returns true.
func (v *seatView) firstHost(counts func(Occupant) bool) *Host {
	var live []Host
	for o, h := range v.occupancy.Hosts {
		if v.alive(o) && counts(o) {
			live = append(live, h)
		}
	}
	if len(live) == 0 {
		return nil
	}
	first := slices.MinFunc(live, func(a, b Host) int {
		return cmp.Or(strings.Compare(a.Assignment.Node, b.Assignment.Node), strings.Compare(string(a.Assignment.Role), string(b.Assignment.Role)))
	})
	return &first
}

func (v *seatView) anyHost() *Host { return v.firstHost(func(Occupant) bool { return true }) }

// strayHost returns a live host that must release the seat, or nil. Usually that is a host other than the assigned one
// (the target), which was unreachable while the seat moved. It is the target itself if another host has been asked to
// acquire the seat since, because the target may then have been fenced without noticing.
func (v *seatView) strayHost() *Host {
	target, alive := v.target()
	return v.firstHost(func(o Occupant) bool { return !alive || o != target || v.occupancy.Hosts[o].Replaced })
}

// retriesElsewhere reports whether a node that failed to acquire the seat, and is no longer assigned to it, may still
// be trying to open the directory.
func (v *seatView) retriesElsewhere() bool {
	target, _ := v.target()
	occupant := occupantOf(v.occupancy.Retrying)
	return v.alive(occupant) && occupant != target
}

func (v *seatView) releaseRetrying() events.Fact {
	return v.release(occupantOf(v.occupancy.Retrying), events.Master)
}

// occupies reports whether this seat may be using a node's files. A node can have two seats for a directory, the
// owner's and a standby's, but has only one folder for it. So the node's other seat must wait.
func (v *seatView) occupies(node string) bool {
	for _, r := range v.occupancy.Pending {
		if r.Assignment.Node == node && v.alive(occupantOf(r.Assignment)) {
			return true
		}
	}
	for o, h := range v.occupancy.Hosts {
		if o.Node == node && (v.alive(o) || v.lacksFence(h)) {
			return true
		}
	}
	return false
}

// failure returns the latest failed request of the seat's current epoch, or nil. A failure no longer counts once policy
// has refused the role change or removal that the request belonged to.
func (v *seatView) failure() *Failure {
	f := v.occupancy.Failure
	if f == nil || f.Assignment.Operation == v.d.Refusal.Operation || f.Assignment.Epoch != v.Epoch {
		return nil
	}
	return f
}

// notBefore returns the earliest time at which the request r may be sent again after it has failed. The delay grows
// with each consecutive failure. Zero means that r may be sent at once.
//
// A wrong clock must not stall a directory for hours. So if the failure is dated in the future, the delay counts from
// the time of the failed request. If that is in the future too, there is no delay.
func (v *seatView) notBefore(r Request) events.Instant {
	f := v.failure()
	if f == nil || !sameTask(f.Request, r) {
		return 0
	}
	since := f.At
	if since > v.now {
		since = f.Request.At
	}
	if since > v.now {
		return 0
	}
	return since + events.Instant(wait.Delay(retryFirst, retryMax, f.Count-1))
}

// mapping returns the fact that assigns a node and role in the directory's next epoch. That epoch is also higher than
// any epoch of a removed directory with the same name.
func (v *seatView) mapping(node string, role events.Role) *events.DirectoryMapped {
	epoch := max(v.d.Mapping.epoch(), v.s.Epochs[v.d.Name]) + 1
	// This is the directory's first assignment. The state may no longer list an earlier directory of this name, but Floor
	// has the highest epoch of all such directories.
	if v.d.Mapping.Owner.Epoch == 0 {
		epoch = max(epoch, v.s.Floor.Epoch+1)
	}
	return &events.DirectoryMapped{Directory: v.d.ID, Pool: v.d.Name.Pool, Node: node, Role: role, Epoch: epoch, At: v.now}
}

// mapTo returns the fact that gives the seat to a node.
func (v *seatView) mapTo(node string, role events.Role) events.Fact {
	f := v.mapping(node, role)
	if v.Copy {
		return (*events.CopyMapped)(f)
	}
	return f
}

// assignment returns the address of a request to an incarnation, in the seat's current epoch.
func (v *seatView) assignment(o Occupant, role events.Role) events.Assignment {
	return events.Assignment{
		Operation: v.operation, Directory: v.d.ID, Node: o.Node, Incarnation: o.Incarnation, Role: role, Epoch: v.Epoch, Copy: v.Copy,
	}
}

func (v *seatView) acquire() *events.AcquireRequested {
	target, _ := v.target()
	return &events.AcquireRequested{
		Assignment: v.assignment(target, v.Role), Pool: v.d.Name.Pool, Path: v.d.Name.Path, At: v.now, ClonedFrom: v.d.ClonedFrom,
	}
}

func (v *seatView) release(o Occupant, role events.Role) *events.ReleaseRequested {
	return &events.ReleaseRequested{
		Assignment: v.assignment(o, role), Pool: v.d.Name.Pool, Path: v.d.Name.Path, At: v.now, ClonedFrom: v.d.ClonedFrom,
	}
}

func (v *seatView) releaseOf(h *Host) *events.ReleaseRequested {
	return v.release(occupantOf(h.Assignment), h.Assignment.Role)
}

func (v *seatView) releaseStray() events.Fact { return v.releaseOf(v.strayHost()) }

// lacksFence reports whether a host is gone but not fenced yet, so that the streams would still accept its updates. A
// directory whose removal is complete (forgotten) gets no new host, and so needs no fence.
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

// fence returns the fact that records the fence of the unfenced host; see [FenceOf].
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

// mustMapAgain reports whether the seat must be assigned to its current node again, in a new epoch. That is so if the
// seat's epoch was fenced and the node's service has restarted since, or if the directory was renamed in that epoch.
// The node keeps the seat because it has the copy.
func (v *seatView) mustMapAgain() bool {
	return v.targetAlive() && v.Epoch <= max(v.Fenced, v.d.RenamedAfter) && !v.forgotten
}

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
		if v == nil {
			continue
		}
		if !v.owner.mustFence() && !slices.ContainsFunc(v.copySeats(), (*seatView).mustFence) {
			continue
		}
		if f := FenceOf(Decide(s, id, at, "").Fact); f != nil {
			due = append(due, f)
		}
	}
	return due
}
