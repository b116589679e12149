package state

import (
	"tidemark/events"
	"tidemark/internal/base/fault"
)

// Assignments is the state of one directory as folded from NOTIFICATIONS.
type Assignments struct {
	// Tag is the highest tag in any acknowledgement of a master.
	Tag events.Tag
	// Owner describes the owner's seat, and Others the standbys' seats, by node. Except for Copies, the fields below
	// depend only on the owner's seat.
	Owner  Occupancy
	Others map[string]*Occupancy
	// Owned is set while the site owns the directory: from the first acquire as master until a demoting release or an
	// acquire as slave.
	Owned bool
	// EverAcquired is set once an acquire has succeeded, so that a copy exists. Copies maps the nodes that have acquired
	// the directory, and not deleted their copy since, to a rank; see [copyRank].
	EverAcquired bool
	Copies       map[string]uint64
	// Removed is set once a release has deleted the owner's copy and the journal.
	Removed bool
	// Replacing is the claim of the site's last promotion if that has replaced another primary, and otherwise nil.
	Replacing *events.Mark
	// DiscardFailure is the latest refusal to delete an old copy. It does not count as a failure of the seat.
	DiscardFailure *Failure
}

// copyRank is the rank in Copies of a node that has never been the owner. Its copy may be in its first sync, so it
// ranks below any former owner's copy, whose rank is copyRank plus the epoch of its last acquire.
const copyRank = 1

// Occupancy is the state of one seat as folded from NOTIFICATIONS. The zero value is a seat without any requests.
type Occupancy struct {
	// Hosts are the incarnations that may have the seat's copy open: they received an acquire, and have neither refused it
	// nor released the seat quiesced. An incarnation that is gone stays listed, because it may only have been silent and
	// may return.
	Hosts   map[Occupant]Host
	Pending map[string]Request // not acknowledged, by operation
	// Failure is the latest failed operation, or nil if an operation has succeeded since.
	Failure *Failure
	// Retrying is the owner whose acquire failed, until that owner gets another request. It may keep trying to open the
	// directory, so that an operator can reset the journal there.
	Retrying events.Assignment
}

// Occupant is one incarnation of a service of a node.
type Occupant struct{ Node, Service, Incarnation string }

// Host is an incarnation that may have a seat's copy open.
type Host struct {
	Assignment events.Assignment
	// Acquired is set once the host has acknowledged the acquire. ReleaseRequested is set if a release was requested
	// since, whatever its result.
	Acquired, ReleaseRequested bool
	// Replaced is set if another incarnation has received an acquire for the seat since. This host's earlier
	// acknowledgement then proves nothing.
	Replaced bool
	// Resync is the resync number that the acquire carried.
	Resync uint64
}

// Request is an acquire or release.
type Request struct {
	Assignment              events.Assignment
	Release, Demote, Remove bool
	Discard                 bool   // the release goes to a node without the seat, and only deletes its old copy
	Promote, Replace        bool   // of an acquire
	Resync                  uint64 // of an acquire: the number of the requested resync
	At                      events.Instant
}

// Failure is a failed acquire or release.
type Failure struct {
	Request
	Code    fault.Code
	Message string
	At      events.Instant
	Count   int // consecutive failures of the same request at the same instance
	// Diagnosis is as in [events.AcquireAcknowledged].
	Diagnosis string
}

func occupantOf(a events.Assignment) Occupant { return Occupant{a.Node, a.Service(), a.Incarnation} }

// occupancy returns the occupancy of an assignment's seat, and creates it if necessary.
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

// applyRequest records that an acquire or a release of the seat has been requested and is not acknowledged yet. The
// recipient of an acquire counts as a host from now on, because it may open the copy at any time. All other hosts of
// the seat are then marked as replaced.
func (o *Occupancy) applyRequest(r Request) {
	if o.Pending == nil {
		o.Pending = map[string]Request{}
		o.Hosts = map[Occupant]Host{}
	}
	o.Pending[r.Assignment.Operation] = r
	occupant := occupantOf(r.Assignment)
	if occupant == occupantOf(o.Retrying) {
		o.Retrying = events.Assignment{}
	}
	h, known := o.Hosts[occupant]
	switch {
	case !r.Release:
		for other, h := range o.Hosts {
			h.Replaced = true
			o.Hosts[other] = h
		}
		o.Hosts[occupant] = Host{Assignment: r.Assignment, Resync: r.Resync}
		o.forgetOldest(occupant)
	case known && !r.Discard: // a discard releases no seat: it only deletes an old copy
		h.ReleaseRequested = true
		o.Hosts[occupant] = h
	}
}

// incarnationsMax is how many incarnations of one instance are remembered as hosts.
const incarnationsMax = 16

// forgetOldest bounds the seat's list of hosts, to which each restart of a service adds one incarnation (one run of
// that service). The parameter is the incarnation that was just added. If its node and service have too many
// incarnations in the list, the oldest is dropped. The dropped host is still fenced, because the fence of a later
// incarnation covers all earlier epochs.
func (o *Occupancy) forgetOldest(of Occupant) {
	count, oldest := 0, of
	for occupant, h := range o.Hosts {
		if occupant.Node != of.Node || occupant.Service != of.Service {
			continue
		}
		count++
		if h.before(o.Hosts[oldest]) {
			oldest = occupant
		}
	}
	if count > incarnationsMax && oldest != of {
		delete(o.Hosts, oldest)
	}
}

// takeRequest removes and returns the pending request that the acknowledgement ack answers. release says whether ack is
// for a release or for an acquire. If no pending request matches exactly, takeRequest returns false and removes
// nothing. mark is the journal mark in the acknowledgement: if it comes from a primary's owner, it raises the highest
// known tag.
func (a *Assignments) takeRequest(ack events.Assignment, release bool, mark events.Mark) (Request, bool) {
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

// applyAcquireAck applies a node's answer to a request to acquire a seat. A failure is recorded at the seat. A success
// records that the node hosts the seat and has a copy. For the owner's seat, a success also records whether the site is
// now the primary.
func (a *Assignments) applyAcquireAck(f *events.AcquireAcknowledged) {
	r, ok := a.takeRequest(f.Assignment, false, f.Mark)
	if !ok {
		return
	}
	o := a.occupancy(f.Assignment)
	occupant := occupantOf(f.Assignment)
	// The host may have received a later acquire, about which this acknowledgement says nothing.
	current := o.Hosts[occupant].Assignment == f.Assignment
	if f.Code != "" {
		o.recordFailure(r, fault.Code(f.Code), f.Message, f.At)
		o.Failure.Diagnosis = f.Diagnosis
		// A node that refuses an acquire is no host. The code Fenced is the exception, because the notifier answers with
		// it on behalf of an instance that is gone. That instance may have acquired the directory, and may return.
		if current && f.Code != string(fault.Fenced) {
			delete(o.Hosts, occupant)
			// A primary's owner may keep trying to open the directory, although its acquire has failed.
			if f.Role == events.Master && !f.Copy && !r.Promote {
				o.Retrying = f.Assignment
			}
		}
		return
	}

	o.Failure = nil
	if current {
		o.Hosts[occupant] = Host{Assignment: f.Assignment, Acquired: true, Resync: r.Resync}
	}
	// The seat is a standby's. If the node was the owner earlier, its copy keeps the higher rank from that time.
	if f.Copy {
		a.Copies[f.Node] = max(a.Copies[f.Node], copyRank)
		return
	}
	a.EverAcquired = true
	a.Removed = false
	a.Copies[f.Node] = copyRank + f.Epoch
	a.Owned = f.Role == events.Master
	if r.Promote {
		a.Replacing = nil
	}
	if r.Promote && r.Replace {
		a.Replacing = new(f.Mark)
	}
}

// applyReleaseAck applies a node's answer to a request to release a seat or to discard an old copy. After a successful
// release, the node is no longer a host. A release counts as failed if the directory is not quiesced, which means that
// some of its activity has not stopped yet.
func (a *Assignments) applyReleaseAck(f *events.ReleaseAcknowledged) {
	r, ok := a.takeRequest(f.Assignment, true, f.Mark)
	if !ok {
		return
	}
	o := a.occupancy(f.Assignment)
	code := fault.Code(f.Code)
	message := f.Message
	_, isHost := o.Hosts[occupantOf(f.Assignment)]
	switch {
	case r.Discard && code == "":
		delete(a.Copies, f.Node)
		return
	case r.Discard:
		a.DiscardFailure = &Failure{Request: r, Code: code, Message: message, Diagnosis: f.Diagnosis, At: f.At, Count: 1}
		return
	case code == fault.NotFound:
		// The directory was not open at the node. A requested demotion has not happened, and is retried after an acquire.
		delete(o.Hosts, occupantOf(f.Assignment))
		a.recordRemoval(r)
		return
	case !isHost && !r.Demote && !r.Remove:
		// The release has stopped a former owner that kept retrying after a failed acquire. That node is no host, so its
		// errors no longer concern the directory.
		return
	case code == "" && !f.Quiesced:
		code = fault.Timeout
		message = "the directory was released, but is not quiesced yet"
	}

	if code != "" {
		o.recordFailure(r, code, message, f.At)
		o.Failure.Diagnosis = f.Diagnosis
		return
	}
	delete(o.Hosts, occupantOf(f.Assignment))
	o.Failure = nil
	if r.Demote {
		a.Owned = false
	}
	a.recordRemoval(r)
}

// recordRemoval records that a release has deleted the copy, if the request included that.
func (a *Assignments) recordRemoval(r Request) {
	if r.Remove {
		a.Removed = a.Removed || !r.Assignment.Copy
		delete(a.Copies, r.Assignment.Node)
	}
}

// recordFailure makes a failed request the seat's latest failure, and counts how often it has failed in a row.
func (o *Occupancy) recordFailure(r Request, code fault.Code, message string, at events.Instant) {
	count := 1
	if o.Failure != nil && sameTask(o.Failure.Request, r) {
		count += o.Failure.Count
	}
	o.Failure = &Failure{Request: r, Code: code, Message: message, At: at, Count: count}
}

// sameTask reports whether two requests differ only in operation ID and time.
func sameTask(a, b Request) bool {
	a.Assignment.Operation = ""
	b.Assignment.Operation = ""
	a.At = 0
	b.At = 0
	return a == b
}
