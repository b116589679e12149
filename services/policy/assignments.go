package policy

import (
	"tidemark/events"
	"tidemark/internal/base/fault"
)

// Assignments is what NOTIFICATIONS says about one directory.
type Assignments struct {
	// Tag is the highest that a master has acknowledged with.
	Tag events.Tag
	// Owner is about the owner's seat, and Others about those of copies, by node. What follows is said
	// by the owner's seat alone, but for Copies.
	Owner  Occupancy
	Others map[string]*Occupancy
	// Owned is set while the site owns the directory: from the first acquire as master
	// to a release that demoted, or an acquire as slave.
	Owned bool
	// Held is set once any acquire succeeded: there is a copy. Copies are the nodes that have
	// acquired the directory and did not delete their copy since, ranked by the epoch in which they
	// did so last as the owner; see [copyRank].
	Held   bool
	Copies map[string]uint64
	// Removed is set once a release that removes the copy, and the journal with it, succeeded.
	Removed bool
	// Kept is the newest refusal to delete an old copy. It says nothing about who holds the
	// directory, and is no Failure.
	Kept *Failure
}

// copyRank stands in Copies for a node that never was the owner. Its copy may be in its first sync, so
// it counts as older than any that an owner left: that one's rank is this plus its epoch.
const copyRank = 1

// Occupancy is what NOTIFICATIONS says about one seat. The zero value is that of a seat that nobody was
// asked about.
type Occupancy struct {
	// Holders are those that may hold the seat: they were asked to acquire it, and
	// neither refused nor let go of it quiesced. One whose incarnation is gone counts
	// for nothing; it stays here because an incarnation that was only silent returns.
	Holders map[Occupant]Holder
	Pending map[string]Request // not acknowledged, by operation
	// Failure is the newest failed operation; nil once one succeeded.
	Failure *Failure
	// Retrying is the owner whose acquire failed, until it gets another request. It may go on trying to open the
	// directory, so that an operator can reset the journal there.
	Retrying events.Assignment
}

// Occupant is one incarnation of a service of a node.
type Occupant struct{ Node, Service, Incarnation string }

// Holder is who may hold a seat.
type Holder struct {
	Assignment events.Assignment
	// Acquired is set when it said that it holds the directory; Doubtful when it was
	// asked to let go since, whatever came of that.
	Acquired, Doubtful bool
	// Replaced is set when another was asked to acquire the seat since: what it
	// said before says nothing about what it holds now.
	Replaced bool
	// Resync is the number of the resync that it was asked for as it was asked to acquire.
	Resync uint64
}

// Request is an acquire or release.
type Request struct {
	Assignment              events.Assignment
	Release, Demote, Remove bool
	Discard                 bool   // a release of who does not hold it: only the old copy there is deleted
	Promote                 bool   // of an acquire
	Resync                  uint64 // of an acquire: the number of the resync that it asks for
	At                      events.Instant
}

// Failure is a failed acquire or release.
type Failure struct {
	Request
	Code    fault.Code
	Message string
	At      events.Instant
	Count   int // failures in a row of the same request to the same instance
}

func occupantOf(a events.Assignment) Occupant { return Occupant{a.Node, a.Service(), a.Incarnation} }

// occupancy returns that of the seat which an assignment is for.
func (a *Assignments) occupancy(of events.Assignment) *Occupancy {
	if !of.Copy {
		return &a.Owner
	}
	if a.Others == nil {
		a.Others = map[string]*Occupancy{}
	}
	if a.Others[of.Node] == nil {
		a.Others[of.Node] = &Occupancy{}
	}
	return a.Others[of.Node]
}

func (o *Occupancy) requested(r Request) {
	if o.Pending == nil {
		o.Pending, o.Holders = map[string]Request{}, map[Occupant]Holder{}
	}
	o.Pending[r.Assignment.Operation] = r
	who := occupantOf(r.Assignment)
	if who == occupantOf(o.Retrying) {
		o.Retrying = events.Assignment{}
	}
	h, known := o.Holders[who]
	switch {
	case !r.Release:
		for other, h := range o.Holders {
			h.Replaced = true
			o.Holders[other] = h
		}
		o.Holders[who] = Holder{Assignment: r.Assignment, Resync: r.Resync}
		o.forgetOldest(who)
	case known && !r.Discard:
		h.Doubtful = true
		o.Holders[who] = h
	}
}

// incarnationsMax is how many incarnations of one service of a node are remembered as holders.
const incarnationsMax = 16

// forgetOldest forgets the oldest incarnation of a service of a node where there are too many:
// each start leaves one. Whoever is fenced for a later one is fenced for it too.
func (o *Occupancy) forgetOldest(of Occupant) {
	count, oldest := 0, of
	for who, h := range o.Holders {
		if who.Node != of.Node || who.Service != of.Service {
			continue
		}
		count++
		if h.before(o.Holders[oldest]) {
			oldest = who
		}
	}
	if count > incarnationsMax && oldest != of {
		delete(o.Holders, oldest)
	}
}

// take returns the request that an acknowledgement answers. One that does not repeat an
// open request exactly changes nothing.
func (a *Assignments) take(ack events.Assignment, release bool, mark events.Mark) (Request, bool) {
	o := a.occupancy(ack)
	r, ok := o.Pending[ack.Operation]
	if !ok || r.Assignment != ack || r.Release != release {
		return Request{}, false
	}
	delete(o.Pending, ack.Operation)
	if ack.Role == events.Master && !ack.Copy {
		a.Tag = max(a.Tag, mark.Position.Tag())
	}
	return r, true
}

func (a *Assignments) acquired(f *events.AcquireAcknowledged) {
	r, ok := a.take(f.Assignment, false, f.Mark)
	if !ok {
		return
	}
	o, who := a.occupancy(f.Assignment), occupantOf(f.Assignment)
	current := o.Holders[who].Assignment == f.Assignment
	if f.Code != "" {
		o.fail(r, fault.Code(f.Code), f.Message, f.At)
		// Fenced is what the notifier answers in the place of an instance that is gone:
		// it may have acquired the directory, and may yet come back.
		if current && f.Code != string(fault.Fenced) {
			delete(o.Holders, who)
			if f.Role == events.Master && !f.Copy && !r.Promote {
				o.Retrying = f.Assignment
			}
		}
		return
	}
	o.Failure = nil
	if current {
		o.Holders[who] = Holder{Assignment: f.Assignment, Acquired: true, Resync: r.Resync}
	}
	if f.Copy {
		a.Copies[f.Node] = max(a.Copies[f.Node], copyRank)
		return
	}
	a.Held, a.Removed = true, false
	a.Copies[f.Node] = copyRank + f.Epoch
	a.Owned = f.Role == events.Master
}

func (a *Assignments) released(f *events.ReleaseAcknowledged) {
	r, ok := a.take(f.Assignment, true, f.Mark)
	if !ok {
		return
	}
	o, code, message := a.occupancy(f.Assignment), fault.Code(f.Code), f.Message
	_, held := o.Holders[occupantOf(f.Assignment)]
	switch {
	case r.Discard && code == "":
		delete(a.Copies, f.Node)
		return
	case r.Discard:
		a.Kept = &Failure{Request: r, Code: code, Message: message, At: f.At, Count: 1}
		return
	case code == fault.NotFound:
		// Nothing was held. That is no demotion: it is tried again after an acquire.
		delete(o.Holders, occupantOf(f.Assignment))
		a.removed(r)
		return
	case !held && !r.Demote && !r.Remove: // a failed owner has stopped: its errors are not the directory's any more
		return
	case code == "" && !f.Quiesced:
		code, message = fault.Timeout, "the directory was let go, but is still in motion"
	}
	if code != "" {
		o.fail(r, code, message, f.At)
		return
	}
	delete(o.Holders, occupantOf(f.Assignment))
	o.Failure = nil
	a.Owned = a.Owned && !r.Demote
	a.removed(r)
}

// removed notes that a release deleted the copy, if it was to.
func (a *Assignments) removed(r Request) {
	if r.Remove {
		a.Removed = a.Removed || !r.Assignment.Copy
		delete(a.Copies, r.Assignment.Node)
	}
}

func (o *Occupancy) fail(r Request, code fault.Code, message string, at events.Instant) {
	count := 1
	if o.Failure != nil && sameTask(o.Failure.Request, r) {
		count += o.Failure.Count
	}
	o.Failure = &Failure{r, code, message, at, count}
}

// sameTask reports whether two requests ask the same of the same instance.
func sameTask(a, b Request) bool {
	a.Assignment.Operation, b.Assignment.Operation, a.At, b.At = "", "", 0, 0
	return a == b
}
