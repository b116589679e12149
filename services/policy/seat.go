package policy

import (
	"cmp"
	"slices"
	"strings"

	"tidemark/events"
)

// seatView is one seat of a directory in the light of everything else: what is the same for the owner's
// and a copy's.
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

// asked reports whether a live instance has a request that it has not answered.
func (v *seatView) asked() bool { return v.askedTo(true) || v.askedTo(false) }

// Who is asked to discard an old copy holds nothing: nobody waits for that.
func (v *seatView) askedTo(release bool) bool {
	for _, r := range v.occupancy.Pending {
		if r.Release == release && !r.Discard && v.alive(occupantOf(r.Assignment)) {
			return true
		}
	}
	return false
}

// target is the live instance that the seat names.
func (v *seatView) target() (Occupant, bool) {
	k := v.key()
	i, ok := v.s.Instances[k]
	return Occupant{k.Node, k.Service, i.Incarnation}, ok && v.wanted()
}

func (v *seatView) targetLives() bool { _, ok := v.target(); return ok }

// holder is the holder at the target.
func (v *seatView) holder() *Holder {
	target, lives := v.target()
	if h, ok := v.occupancy.Holders[target]; ok && lives {
		return &h
	}
	return nil
}

func (v *seatView) holderAcquired() bool { h := v.holder(); return h != nil && h.Acquired }

// settled reports whether the seat is held where and as it should be.
func (v *seatView) settled() bool {
	h := v.holder()
	return h != nil && h.Acquired && !h.Doubtful && h.Assignment.Epoch == v.Epoch
}

// firstHolder returns the first of those that may hold the seat now, by a fixed order; nil if none counts.
func (v *seatView) firstHolder(counts func(Occupant) bool) *Holder {
	var live []Holder
	for o, h := range v.occupancy.Holders {
		if v.alive(o) && counts(o) {
			live = append(live, h)
		}
	}
	if len(live) == 0 {
		return nil
	}
	first := slices.MinFunc(live, func(a, b Holder) int {
		return cmp.Or(strings.Compare(a.Assignment.Node, b.Assignment.Node), strings.Compare(string(a.Assignment.Role), string(b.Assignment.Role)))
	})
	return &first
}

func (v *seatView) anyHolder() *Holder { return v.firstHolder(func(Occupant) bool { return true }) }

// stray is a live holder of the seat other than the target: it was silent while the seat went
// elsewhere. So is the target itself if another incarnation of it, or another node, was
// asked to hold the seat meanwhile: it may be fenced without knowing.
func (v *seatView) stray() *Holder {
	target, lives := v.target()
	return v.firstHolder(func(o Occupant) bool { return !lives || o != target || v.occupancy.Holders[o].Replaced })
}

// retriesElsewhere reports whether a former target, whose acquire failed, may still be trying to open the directory.
func (v *seatView) retriesElsewhere() bool {
	target, _ := v.target()
	who := occupantOf(v.occupancy.Retrying)
	return v.alive(who) && who != target
}

func (v *seatView) releaseRetrying() events.Fact {
	return v.release(occupantOf(v.occupancy.Retrying), events.Master)
}

// occupies reports whether a node's files may be in use for this seat: a node has one folder for a
// directory, so its other seat must wait.
func (v *seatView) occupies(node string) bool {
	for _, r := range v.occupancy.Pending {
		if r.Assignment.Node == node && v.alive(occupantOf(r.Assignment)) {
			return true
		}
	}
	for o, h := range v.occupancy.Holders {
		if o.Node == node && (v.alive(o) || v.lacksFence(h)) {
			return true
		}
	}
	return false
}

// failure is the newest failure, unless a refused change of role has answered it.
func (v *seatView) failure() *Failure {
	f := v.occupancy.Failure
	if f == nil || f.Assignment.Operation == v.d.Refusal.Operation || f.Assignment.Epoch != v.Epoch {
		return nil
	}
	return f
}

// notBefore is when a request that failed may be made again. Where the clock by which it
// failed is ahead of this one, or this one was put back, it is counted from when it was made:
// a wrong clock must not put a directory off for hours.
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
	return since + events.Instant(min(retryFirst<<min(f.Count-1, 10), retryMax))
}

// mapping names a node in the directory's next epoch.
func (v *seatView) mapping(node string, role events.Role) *events.DirectoryMapped {
	epoch := max(v.d.Mapping.epoch(), v.s.Epochs[v.d.Name]) + 1
	return &events.DirectoryMapped{Directory: v.d.ID, Pool: v.d.Name.Pool, Node: node, Role: role, Epoch: epoch, At: v.now}
}

// mapTo gives the seat to a node.
func (v *seatView) mapTo(node string, role events.Role) events.Fact {
	f := v.mapping(node, role)
	if v.Copy {
		return (*events.CopyMapped)(f)
	}
	return f
}

// assign addresses a request to an instance. It names the seat's epoch in force.
func (v *seatView) assign(o Occupant, role events.Role) events.Assignment {
	return events.Assignment{
		Operation: v.operation, Directory: v.d.ID, Node: o.Node, Incarnation: o.Incarnation, Role: role, Epoch: v.Epoch, Copy: v.Copy,
	}
}

func (v *seatView) acquire() *events.AcquireRequested {
	target, _ := v.target()
	return &events.AcquireRequested{
		Assignment: v.assign(target, v.Role), Pool: v.d.Name.Pool, Path: v.d.Name.Path, At: v.now, ClonedFrom: v.d.ClonedFrom,
	}
}

func (v *seatView) release(o Occupant, role events.Role) *events.ReleaseRequested {
	return &events.ReleaseRequested{Assignment: v.assign(o, role), Pool: v.d.Name.Pool, Path: v.d.Name.Path, At: v.now, ClonedFrom: v.d.ClonedFrom}
}

func (v *seatView) releaseOf(h *Holder) *events.ReleaseRequested {
	return v.release(occupantOf(h.Assignment), h.Assignment.Role)
}

func (v *seatView) releaseStray() events.Fact { return v.releaseOf(v.stray()) }
