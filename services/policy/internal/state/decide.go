package state

import (
	"time"

	"tidemark/events"
)

// Status is the state of a directory in the map.
type Status string

// The states; see the diagram in the package comment.
const (
	Unassociated   Status = "unassociated"
	Associating    Status = "associating"
	Associated     Status = "associated"
	Shuffling      Status = "shuffling"
	Disassociating Status = "disassociating"
	Fencing        Status = "fencing"
)

const (
	retryFirst = time.Second
	retryMax   = 30 * time.Second
	// refuseAfter is the number of consecutive transient failures that ends a role change, after about 15 s.
	refuseAfter = 5
	// moveAfter is the number of consecutive failed acquires that moves a replica to another node.
	moveAfter = 8
	// ProposalTimeout is how long a proposed promotion blocks promotions at other sites. Unless the proposer dies, it
	// requests or withdraws the promotion within Timeouts.Consent.
	ProposalTimeout = 30 * time.Second
)

// Decision is the next step for a directory. Status and Stalled describe the owner's seat.
type Decision struct {
	Rule    string // the row of the table
	Status  Status
	Stalled bool        // no live node can host the directory
	Fact    events.Fact // to publish, or nil
	Stream  string      // to publish it in
	Wake    events.Instant
}

// Decide returns the next step for a directory, as a fact to publish or a time at which to decide again. If several
// steps are due, it returns the first of these: announcing a change of the quorum, applying the directory's default
// settings or default number of masters, a step of the owner's seat, a step of a standby's seat, and a change of the
// set of seats. If the step is a request to a node, operation becomes the request's ID.
//
// Decide is deterministic. A decision with neither Fact nor Wake is valid until a fact changes the state.
func Decide(s *State, id events.DirectoryID, now events.Instant, operation string) Decision {
	v := newView(s, id, now, operation)
	if v == nil {
		return Decision{Rule: "unknown", Status: Unassociated}
	}

	// The status always comes from the owner's seat. The next two checks have a higher priority, so each replaces the
	// fact that was chosen before it.
	d := v.decide()
	if f := v.defaultChange(); f != nil {
		d.Rule = "apply the default"
		d.Fact = f
		d.Stream = events.StreamDirectories
	}
	if f := v.cluster.quorumChange(); f != nil { // published first, so that a new owner already finds the outcome
		d.Rule = "quorum"
		d.Fact = f
		d.Stream = events.StreamDirectories
	}

	for _, seat := range v.copySeats() {
		if d.Fact == nil {
			d.orElse(walk(copyTransitions, copySeat{seat, &v.owner, v.cluster}, seat))
		}
	}
	if d.Fact == nil && v.cluster != nil {
		d.orElse(v.cluster.arrange())
	}
	return d
}

// orElse adopts the step of another decision, if it has one, and the earlier wake time.
func (d *Decision) orElse(next Decision) {
	d.Wake = Earlier(d.Wake, next.Wake)
	if next.Fact != nil {
		d.Rule = next.Rule
		d.Fact = next.Fact
		d.Stream = next.Stream
	}
}

// decide returns the decision for the owner's seat.
func (v *view) decide() Decision {
	d := walk(transitions, v, &v.owner)
	if d.Stream == "" { // the row waits
		d.Wake = v.nodeGraceEnd()
	}
	return d
}

// walk returns the decision of the first rule in table whose condition is true for v. seat is the seat that the table
// decides on. If the rule would repeat a request that has recently failed at that seat, the decision has no fact. It
// has the time at which the request may be retried instead.
func walk[V any](table []rule[V], v V, seat *seatView) Decision {
	for _, r := range table {
		if !r.when(v) {
			continue
		}
		d := Decision{Rule: r.name, Status: r.status, Stalled: r.stalled}
		if r.then == nil {
			return d
		}
		d.Fact = r.then(v)
		d.Stream = events.StreamDirectories
		if request, ok := requestOf(d.Fact); ok {
			d.Stream = events.StreamNotifications
			if at := seat.notBefore(request); at > seat.now {
				d.Fact = nil
				d.Wake = at
			}
		}
		return d
	}
	return Decision{Rule: "none", Status: Unassociated}
}

// Earlier returns the earlier of two times, where zero means never.
func Earlier(a, b events.Instant) events.Instant {
	if a == 0 || (b != 0 && b < a) {
		return b
	}
	return a
}

// rule is one row of a transition table.
type rule[V any] struct {
	status  Status
	name    string
	when    func(V) bool
	then    func(V) events.Fact // nil: wait for a fact
	stalled bool
}

// The tables are built once, because every decision walks them.
var transitions, copyTransitions = table(), copyTable()

// table returns the rules that decide the next step of the owner's seat. The first rule whose condition is true
// applies. Each row has the seat's status, the rule's name, the condition, the function that builds the fact to publish
// (nil means wait), and whether the directory is stalled for lack of a node. The first table of the package comment
// explains each row.
func table() []rule[*view] {
	return []rule[*view]{
		{Fencing, "fence", func(v *view) bool { return v.owner.mustFence() }, func(v *view) events.Fact { return v.owner.fence() }, false},
		{Disassociating, "removal pending", func(v *view) bool { return v.d.Removing && v.owner.hasPending() }, nil, false},
		{Associating, "acquire pending", func(v *view) bool { return v.owner.hasPendingOf(false) }, nil, false},
		{Shuffling, "release pending", func(v *view) bool { return v.owner.hasPendingOf(true) }, nil, false},
		{Shuffling, "stop a failed owner", func(v *view) bool { return v.owner.retriesElsewhere() }, func(v *view) events.Fact { return v.owner.releaseRetrying() }, false},

		{Unassociated, "forgotten", func(v *view) bool {
			if !v.owner.forgotten {
				return false
			}
			return v.removalFailed() || (v.owner.anyHost() == nil && !v.copyIsReachable() && !v.hasOtherCopy())
		}, nil, false},
		{Disassociating, "removal refused", func(v *view) bool { return v.d.Removing && v.removalFailed() }, (*view).refuseRemoval, false},
		{Disassociating, "copies release first", func(v *view) bool { return v.d.Removing && v.copiesOccupied() }, nil, false},
		{Disassociating, "remove from host", func(v *view) bool { return v.d.Removing && v.owner.anyHost() != nil }, (*view).removeFromHost, false},
		{Disassociating, "remove copy", func(v *view) bool { return v.d.Removing && v.copyIsReachable() }, (*view).removeCopy, false},
		{Disassociating, "remove other copy", func(v *view) bool { return v.d.Removing && v.hasOtherCopy() }, (*view).removeOtherCopy, false},
		{Disassociating, "forget", func(v *view) bool { return v.d.Removing }, (*view).forget, false},

		{Shuffling, "superseded host", func(v *view) bool { return v.owner.strayHost() != nil }, func(v *view) events.Fact { return v.owner.releaseStray() }, false},
		{Shuffling, "change of role refused", (*view).roleChangeFailed, (*view).refuseRoleChange, false},

		{Associating, "map again", (*view).mustMapAgain, func(v *view) events.Fact { return v.owner.mapAgain() }, false},
		{Shuffling, "await the copy's seat", (*view).awaitsCopySeat, nil, false},

		{Shuffling, "demote", func(v *view) bool { return v.mustDemote() && v.owner.hostAcquired() }, (*view).demote, false},
		{Shuffling, "demote unheld", func(v *view) bool { return v.mustDemote() && v.owner.targetAlive() }, (*view).demoteTarget, false},
		{Shuffling, "place to demote", func(v *view) bool { return v.mustDemote() && v.canPlace(events.Master) }, (*view).placeMaster, false},
		{Shuffling, "no node to demote", (*view).mustDemote, nil, true},

		{Shuffling, "no node for the new role", func(v *view) bool { return v.changesRole() && !v.canPlace(v.d.Intent.Role) }, nil, true},
		{Shuffling, "release the old role", func(v *view) bool { return v.changesRole() && v.owner.host() != nil }, (*view).releaseHost, false},
		{Shuffling, "map in the new role", (*view).changesRole, (*view).place, false},
		{Shuffling, "release to resync", (*view).mustResync, (*view).releaseHost, false},

		{Shuffling, "hand over", func(v *view) bool { return v.cluster.successor() != "" }, func(v *view) events.Fact { return v.cluster.handOver() }, false},
		{Unassociated, "await its node", func(v *view) bool { return v.nodeGraceEnd() > 0 }, nil, true},
		{Unassociated, "no node", func(v *view) bool { return !v.owner.targetAlive() && !v.canPlace(v.d.Intent.Role) }, nil, true},
		{Unassociated, "map", func(v *view) bool { return !v.owner.targetAlive() }, (*view).place, false},
		{Shuffling, "rebalance", (*view).mustMove, (*view).rebalance, false},
		{Shuffling, "return to a complete copy", (*view).isStranded, (*view).placeAtComplete, false},
		{Shuffling, "prepare to leave", (*view).mustLeave, func(v *view) events.Fact { return v.d.Cluster.OrSingle().Fact(v.d, v.now) }, false},
		{Associated, "held", func(v *view) bool { return v.owner.settled() }, nil, false},
		{Associating, "return to the copy", (*view).hasBetterCopy, (*view).placeAtCopy, false},
		{Associating, "move elsewhere", (*view).keepsFailingAtNode, (*view).placeElsewhere, false},
		{Associating, "acquire", func(*view) bool { return true }, (*view).acquire, false},
	}
}

// copySeat is a standby's seat, with the context that its rules need.
type copySeat struct {
	*seatView
	owner   *seatView
	cluster *clusterView
}

// copyTable returns the rules that decide the next step of a standby's seat. The first rule whose condition is true
// applies. Each row has the seat's status, the rule's name, the condition, the function that builds the fact to publish
// (nil means wait), and whether the seat is stalled for lack of its node. The second table of the package comment
// explains each row.
func copyTable() []rule[copySeat] {
	return []rule[copySeat]{
		{Fencing, "fence", copySeat.mustFence, copySeat.fence, false},
		{Associating, "acquire pending", func(v copySeat) bool { return v.hasPendingOf(false) }, nil, false},
		{Shuffling, "release pending", func(v copySeat) bool { return v.hasPendingOf(true) }, nil, false},
		{Disassociating, "release", func(v copySeat) bool { return v.isEnding() && v.anyHost() != nil }, copySeat.releaseHost, false},
		{Disassociating, "delete", copySeat.hasObsoleteFiles, copySeat.deleteFiles, false},
		{Unassociated, "vacant", copySeat.isEnding, nil, false},
		{Shuffling, "superseded host", func(v copySeat) bool { return v.strayHost() != nil }, copySeat.releaseStray, false},
		{Unassociated, "await its node", func(v copySeat) bool { return !v.targetAlive() }, nil, true},
		{Associating, "map again", copySeat.mustMapAgain, copySeat.mapAgain, false},
		{Associated, "held", copySeat.settled, nil, false},
		{Shuffling, "await the owner's seat", func(v copySeat) bool { return v.owner.occupies(v.Node) }, nil, false},
		{Associating, "acquire", func(copySeat) bool { return true }, func(v copySeat) events.Fact { return v.acquire() }, false},
	}
}

// isEnding reports whether the seat is vacated or its directory is being removed.
func (v copySeat) isEnding() bool { return v.Vacated || v.d.Removing }

func (v copySeat) releaseHost() events.Fact { return v.releaseOf(v.anyHost()) }

// The methods below build the facts that the rows of the owner's table publish.

func (v *view) place() events.Fact { return v.placeAs(v.d.Intent.Role) }

func (v *view) placeMaster() events.Fact { return v.placeAs(events.Master) }

// placeAs returns the fact that gives the owner's seat to the best node for a role. If the directory has standbys and
// the node changes, the fact is a take-over, which also makes the old owner's node a standby.
func (v *view) placeAs(role events.Role) events.Fact {
	node := v.choose(role)
	if v.cluster.placesOwner() && node != v.owner.Node {
		return v.cluster.passTo(node, role)
	}
	return v.owner.mapTo(node, role)
}

func (v *view) placeAtCopy() events.Fact {
	return v.owner.mapTo(v.bestCopyNode(events.Master), events.Master)
}

func (v *view) placeAtComplete() events.Fact {
	return v.owner.mapTo(v.completeCopyNode(events.Slave), events.Slave)
}

func (v *view) placeElsewhere() events.Fact {
	return v.owner.mapTo(v.leastLoadedNode(events.Slave, v.owner.Node), events.Slave)
}

// acquire returns the request that makes the owner's node open the directory. The request also carries any promotion or
// resync that is due. In a promotion, and after a site rescue, which forms a new site from a surviving node, it tells a
// primary the tag above which to claim.
func (v *view) acquire() events.Fact {
	f := v.owner.acquire()
	if v.owner.Role == events.Master && v.isPromoting() {
		f.Promote = events.TagPromoted
		// A resync may have replaced the copy by one that lacks this site's last tags. A tag that named a second history
		// would mislead the gateways that have served the first.
		f.Above = max(v.a.Tag, v.forgottenTag())
		if v.d.Intent.Force {
			f.Promote = events.TagForced
			f.Replace = v.d.Intent.Replace
		}
	}

	rescue := v.d.Rescue
	if v.owner.Role == events.Master && v.a.Tag < rescue.Above { // no owner has claimed a tag since the rescue
		f.Above = max(f.Above, rescue.Above)
		// Unless a promotion claims the new tag, this is marked as the first opening after the rescue, which claims it.
		f.Rescued = f.Promote == ""
		f.Reset = f.Rescued && rescue.Reset
	}

	if v.owner.Role == events.Slave {
		f.Elsewhere = v.hasCopyElsewhere(f.Node)
		f.History = v.history()
		if resync := v.d.Resync; resync.Wanted > 0 {
			f.Resync = resync.Wanted
			f.KeepRefused = resync.KeepRefused
		}
	}
	return f
}

// releaseHost returns the request that makes the owner's host close the directory.
func (v *view) releaseHost() events.Fact {
	f := v.owner.releaseOf(v.owner.host())
	f.KeepAll = v.d.Intent.Role == events.Master && v.d.Intent.Force
	return f
}

func (v *view) demote() events.Fact {
	f := v.owner.releaseOf(v.owner.host())
	f.Demote = true
	return f
}

// demoteTarget returns the request to demote a directory that the owner's node does not have open. The previous host
// has died, possibly after it demoted the directory but before it acknowledged that. The directory is not acquired
// first, because it would then be open as a primary and accept writes.
func (v *view) demoteTarget() events.Fact {
	target, _ := v.owner.target()
	f := v.owner.release(target, events.Master)
	f.Demote = true
	return f
}

func (v *view) removeFromHost() events.Fact {
	f := v.owner.releaseOf(v.owner.anyHost())
	f.Remove = true
	f.IfEmpty = v.d.IfEmpty
	return f
}

// removeCopy returns the request that makes the owner's node delete its copy, when no host has the directory open.
func (v *view) removeCopy() events.Fact {
	target, _ := v.owner.target()
	f := v.owner.release(target, v.owner.Role)
	f.Remove = true
	f.IfEmpty = v.d.IfEmpty
	return f
}

// removeOtherCopy requests that a former host's node delete its copy.
func (v *view) removeOtherCopy() events.Fact {
	other, role, _ := v.otherCopy()
	f := v.owner.release(other, role)
	f.Remove = true
	return f
}

func (v *view) forget() events.Fact {
	return &events.DirectoryForgotten{Directory: v.d.ID, Pool: v.d.Name.Pool, At: v.now}
}

func (v *view) refuseRemoval() events.Fact {
	f := v.owner.failure()
	return &events.RemovalRefused{
		Directory: v.d.ID, Pool: v.d.Name.Pool,
		Operation: f.Assignment.Operation, Code: string(f.Code), Message: f.Message, At: v.now,
	}
}

// refuseRoleChange returns the fact that gives up a failed promotion or demotion, and so restores the directory's
// previous role. If a forced promotion failed for lack of a complete copy, the message names a node that has such a
// copy but is down.
func (v *view) refuseRoleChange() events.Fact {
	f := v.owner.failure()
	role, message := events.Slave, f.Message
	if v.d.Intent.Role == events.Slave {
		role = events.Master
	} else if node := v.deadNodeWithCompleteCopy(); node != "" && v.noCompleteCopy(f) {
		message += "; the complete one is at node " + node + ", which does not run its journal service: start it"
	}
	return &events.RoleChangeRefused{
		Directory: v.d.ID, Pool: v.d.Name.Pool, Role: role,
		Operation: f.Assignment.Operation, Code: string(f.Code), Message: message, At: v.now,
	}
}

// requestOf returns the request in a fact, if there is one.
func requestOf(fact events.Fact) (Request, bool) {
	switch f := fact.(type) {
	case *events.AcquireRequested:
		return Request{Assignment: f.Assignment, Promote: f.Promote != "", Replace: f.Replace, Resync: f.Resync, At: f.At}, true
	case *events.ReleaseRequested:
		return Request{Assignment: f.Assignment, Release: true, Demote: f.Demote, Remove: f.Remove, Discard: f.Discard, At: f.At}, true
	}
	return Request{}, false
}

// DirectoryOf returns the directory whose decision a fact may change, or false if the fact concerns no single
// directory.
func DirectoryOf(fact events.Fact) (id events.DirectoryID, ok bool) {
	switch f := fact.(type) {
	case *events.DirectoryCreated:
		return f.Directory, true
	case *events.DirectoryTracked:
		return f.Directory, true
	case *events.DirectoryConfigured:
		return f.Directory, true
	case *events.DirectoryRemoved:
		return f.Directory, true
	case *events.DirectoryRenamed:
		return f.Directory, true
	case *events.DirectoryMapped:
		return f.Directory, true
	case *events.DirectoryFenced:
		return f.Directory, true
	case *events.CopyMapped:
		return f.Directory, true
	case *events.CopyUnmapped:
		return f.Directory, true
	case *events.CopyFenced:
		return f.Directory, true
	case *events.PromotionRequested:
		return f.Directory, true
	case *events.DemotionRequested:
		return f.Directory, true
	case *events.RoleChangeRefused:
		return f.Directory, true
	case *events.RemovalRefused:
		return f.Directory, true
	case *events.ResyncRequested:
		return f.Directory, true
	case *events.AcquireRequested:
		return f.Directory, true
	case *events.ReleaseRequested:
		return f.Directory, true
	case *events.AcquireAcknowledged:
		return f.Directory, true
	case *events.ReleaseAcknowledged:
		return f.Directory, true
	case *events.DirectoryMeasured:
		return f.Directory, true
	case *events.ClusterConfigured:
		return f.Directory, true
	case *events.QuorumChanged:
		return f.Directory, true
	case *events.CopyReported:
		return f.Directory, true
	}
	return "", false
}
