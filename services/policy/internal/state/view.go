package state

import (
	"cmp"
	"maps"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// view is one directory with its context, at one point in time. Its methods decide the role and node of the owner's
// seat.
type view struct {
	s   *State
	d   *Directory
	a   *Assignments
	now events.Instant

	owner seatView
	// cluster is nil unless the directory has a cluster configuration.
	cluster *clusterView
}

// newView returns the view of a current or forgotten directory, or nil if it is unknown. operation is the ID for any
// request that the view builds.
func newView(s *State, id events.DirectoryID, now events.Instant, operation string) *view {
	d, known := s.Directories[id]
	if !known {
		d = s.Forgotten[id]
	}
	if d == nil {
		return nil
	}
	a := s.Assignments[id]
	if a == nil {
		a = &Assignments{}
	}
	v := &view{
		s: s, d: d, a: a, now: now,
		owner: seatView{Seat: d.Mapping.Owner, s: s, d: d, occupancy: &a.Owner, now: now, operation: operation, forgotten: !known},
	}
	if d.Cluster.isSet() && !d.Removing {
		v.cluster = newClusterView(v)
	}
	return v
}

// copySeat returns the standby's seat at a node.
func (v *view) copySeat(node string) *seatView {
	seat := v.owner
	seat.Seat = v.d.Mapping.copyAt(node)
	seat.occupancy = cmp.Or(v.a.Others[node], &Occupancy{})
	return &seat
}

// copySeats returns all standbys' seats that ever had a mapping or request, sorted by node. The seat at the owner's
// node comes first, because the owner waits for its release.
func (v *view) copySeats() (seats []*seatView) {
	if len(v.d.Mapping.Copies)+len(v.a.Others) == 0 {
		return nil // the common case
	}
	nodes := slices.AppendSeq(slices.Collect(maps.Keys(v.d.Mapping.Copies)), maps.Keys(v.a.Others))
	slices.Sort(nodes)
	for _, node := range slices.Compact(nodes) {
		at := len(seats)
		if node == v.owner.Node {
			at = 0
		}
		seats = slices.Insert(seats, at, v.copySeat(node))
	}
	return seats
}

// seat returns a seat by its ID.
func (v *view) seat(id events.SeatID) *seatView {
	if id.Node == "" {
		return &v.owner
	}
	return v.copySeat(id.Node)
}

// copiesOccupied reports whether a standby may still be reading the site's journal.
func (v *view) copiesOccupied() bool {
	return slices.ContainsFunc(v.copySeats(), func(seat *seatView) bool { return seat.occupies(seat.Node) })
}

// awaitsCopySeat reports whether the owner's node has yet to release its standby's seat.
func (v *view) awaitsCopySeat() bool {
	return v.a.Others[v.owner.Node] != nil && v.owner.targetAlive() && v.copySeat(v.owner.Node).occupies(v.owner.Node)
}

// mustMapAgain is [seatView.mustMapAgain] for the owner, unless a role change remaps the seat anyway.
func (v *view) mustMapAgain() bool {
	return v.owner.mustMapAgain() && (!v.changesRole() || v.mustDemote())
}

func (v *view) changesRole() bool {
	return v.owner.Epoch > 0 && v.owner.Role != v.d.Intent.Role
}

// mustDemote reports whether the site owns the directory but should not. A master must end the ownership in the journal
// before the directory can follow a peer.
func (v *view) mustDemote() bool {
	return v.changesRole() && v.d.Intent.Role == events.Slave && v.a.Owned
}

// mustResync reports whether the target hosts a replica that it acquired before the latest resync request.
func (v *view) mustResync() bool {
	h := v.owner.host()
	return h != nil && v.owner.Role == events.Slave && h.Resync < v.d.Resync.Wanted
}

// isPromoting reports whether a promotion is requested and the site does not own the directory yet.
func (v *view) isPromoting() bool { return v.d.Intent.Promoted && !v.a.Owned }

// hasProposal reports whether a proposed promotion is in force.
func (v *view) hasProposal() bool {
	p := v.d.Proposal
	return p.Sequence > 0 && (p.HasTimer || v.now.Sub(p.At).Abs() < ProposalTimeout)
}

// roleChangeFailed reports whether the promotion or demotion in progress has failed for good, and must be refused. That
// is so after a permanent error or too many transient errors, unless a forced promotion can still try a better copy at
// another node.
func (v *view) roleChangeFailed() bool {
	f := v.owner.failure()
	if f == nil {
		return false
	}
	if isTransient(f.Code) && f.Count < refuseAfter && !v.noCompleteCopy(f) { // a retry may succeed
		return false
	}
	if v.d.Intent.Force && v.hasBetterCopy() { // the promotion moves on to that copy
		return false
	}

	// The failure counts only if its request was part of the role change. A demotion is a release with Demote set. A
	// promotion releases the replica, and then acquires the directory as master.
	if v.d.Intent.Role == events.Slave {
		return v.mustDemote() && f.Demote
	}
	return v.isPromoting() && (f.Release || f.Assignment.Role == events.Master)
}

// isTransient reports whether a failure may clear by itself.
func isTransient(c fault.Code) bool {
	switch c {
	case fault.Timeout, fault.Internal, fault.NoSpace, fault.Fenced, fault.NotReady, fault.NoQuorum:
		return true
	}
	return false
}

// keepsFailingAtNode reports whether a replica should move because its node has failed to open it too often, and
// another node is available. The result is false for a directory with standbys, whose owner is placed by the take-over
// rules.
func (v *view) keepsFailingAtNode() bool {
	f := v.owner.failure()
	acquiresKeepFailing := f != nil && !f.Release && f.Count >= moveAfter
	if v.d.Intent.Role != events.Slave || !acquiresKeepFailing || v.cluster.placesOwner() {
		return false
	}
	return v.leastLoadedNode(events.Slave, v.owner.Node) != ""
}

// choose returns the node that should have the owner's seat in a role, or "" if no node can have it now. A clone that
// is not built yet must go to the node of its source. A directory with standbys follows the take-over rules. Any other
// directory stays at its current node, which has the copy, unless that node is down or a forced promotion has a better
// copy elsewhere.
func (v *view) choose(role events.Role) string {
	if role == events.Master && v.s.isUnbuiltClone(v.d) {
		return v.s.cloneBuilder(v.d.ClonedFrom)
	}
	if node, decided := v.cluster.choose(role); decided {
		return node
	}

	// The rules for a single copy.
	if intact := v.nodeWithIntactCopy(); role == events.Master && intact != "" {
		return intact
	}
	if node := v.owner.Node; node != "" && (role == events.Slave || !v.promotesElsewhere()) {
		if v.s.serviceAlive(node, events.ServiceOf(role)) {
			return node
		}
	}
	// Prefer a node that has a copy already. A primary needs one for its data. So does a replica whose primary is
	// unreachable, because it cannot fill a new copy then.
	if role == events.Master || v.primaryUnreachable() {
		if node := v.bestCopyNode(role); node != "" {
			return node
		}
	}
	return v.leastLoadedNode(role, "")
}

func (v *view) canPlace(role events.Role) bool { return v.choose(role) != "" }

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
	if role == events.Master && v.copyLacksJournalService() {
		return fault.New(fault.NotReady, "the newest copy of %s is at node %s, where no journal service runs: start one there", v.d.Name, v.owner.Node)
	}
	if v.canPlace(role) {
		return nil
	}
	return fault.New(fault.NotReady, "no node runs the %s service, which would have to host %s", events.ServiceOf(role), v.d.Name)
}

// OwnerIsCorrupt reports whether a directory's copy cannot be opened at the owner's node. The directory has its role
// nevertheless, and its status shows the needed repair.
func (s *State) OwnerIsCorrupt(id events.DirectoryID) bool {
	f := newView(s, id, 0, "").owner.failure()
	return f != nil && f.Code == fault.Corrupt
}

// IsPromoting reports whether a directory's promotion is requested and not complete yet.
func (s *State) IsPromoting(id events.DirectoryID) bool { return newView(s, id, 0, "").isPromoting() }

// HasProposal reports whether a proposed promotion of a directory is in force.
func (s *State) HasProposal(id events.DirectoryID, now events.Instant) bool {
	return newView(s, id, now, "").hasProposal()
}

// OwnerIsSettled reports whether the mapped owner has acquired the directory in the current epoch, with no release
// requested since.
func (s *State) OwnerIsSettled(id events.DirectoryID) bool {
	return newView(s, id, 0, "").owner.settled()
}

// ResyncSettled reports whether the command that made the resync request with the given number can stop waiting. It can
// if the host has reopened the replica with that request, if the directory is gone, or if no host can receive the
// request now, because the directory lacks a node or is waiting to retry.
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

// CloneSource returns the source of a point-in-time clone, or an error if the clone cannot be built now.
func (s *State) CloneSource(id events.DirectoryID, at api.ResolvedPoint) (*events.Source, error) {
	v := newView(s, id, 0, "")
	if v == nil || v.d.Removing {
		return nil, fault.New(fault.NotFound, "the directory to be cloned no longer exists")
	}
	if !v.owner.hostAcquired() {
		return nil, fault.New(fault.NotReady, "no node hosts the directory %s now", v.d.Name)
	}
	source := &events.Source{
		Directory: id, Name: v.d.Name.String(), Position: at.Position, Time: at.Time, Node: v.owner.Node, Drill: v.owner.Role == events.Slave,
	}
	if s.cloneBuilder(source) == "" {
		return nil, fault.New(fault.NotReady, "%s", noBuilderReason(source))
	}
	return source, nil
}

// ImageSource returns the source for a new directory that is cloned from one snapshot in the directory id. Unlike other
// clones of a replica, such a clone does not count as a drill. The result is nil, without an error, if the snapshot's
// node runs no journal service. That node cannot build a clone, so the caller must copy the content instead.
func (s *State) ImageSource(id events.DirectoryID, image events.SourceImage, now events.Instant) (*events.Source, error) {
	v := newView(s, id, 0, "")
	hosted := v != nil && v.owner.hostAcquired()
	if hosted && !s.serviceAlive(v.owner.Node, events.ServiceJournal) {
		return nil, nil
	}
	source, err := s.CloneSource(id, api.ResolvedPoint{Time: now})
	if err == nil {
		source.Drill = false
		source.Image = &image
	}
	return source, err
}

// IsUnbuilt reports whether a directory exists, and is a clone that no node has acquired yet.
func (s *State) IsUnbuilt(id events.DirectoryID) bool {
	d := s.Directories[id]
	return d != nil && s.isUnbuiltClone(d)
}

// RetainedSource returns the source for a clone of a directory at a point in time that is retained in a vault, or an
// error if the clone cannot be built now. The directory need not be open anywhere, but the vault's node must run a
// journal service. The clone of a replica counts as a drill.
func (s *State) RetainedSource(id events.DirectoryID, at api.ResolvedPoint, vault api.VaultID) (*events.Source, error) {
	d := s.Directories[id]
	if d == nil || d.Removing {
		return nil, fault.New(fault.NotFound, "the directory to be cloned no longer exists")
	}
	source := &events.Source{
		Directory: id, Name: d.Name.String(), Position: at.Position, Time: at.Time,
		Node: vault.Node, Vault: vault.Number, Drill: d.Intent.Role == events.Slave,
	}
	if s.cloneBuilder(source) == "" {
		return nil, fault.New(fault.NotReady, "%s", noBuilderReason(source))
	}
	return source, nil
}

// cloneBuilder returns the only node that can build a clone, or "" while it runs no journal service.
func (s *State) cloneBuilder(source *events.Source) string {
	if _, alive := s.Instances[Key{source.Node, events.ServiceJournal}]; alive {
		return source.Node
	}
	return ""
}

func noBuilderReason(source *events.Source) string {
	return "a clone shares the files of " + source.Name + " at node " + source.Node + ", where no journal service runs: start one there"
}

// isUnbuiltClone reports whether a directory is a clone that no node has acquired yet.
func (s *State) isUnbuiltClone(d *Directory) bool {
	a := s.Assignments[d.ID]
	return d.ClonedFrom != nil && (a == nil || !a.EverAcquired)
}

// IsDrill reports whether a directory is the clone of a replica, or of a plan's drill.
func (d *Directory) IsDrill() bool { return d.ClonedFrom != nil && d.ClonedFrom.Drill }

// CheckNoPendingClones returns an error while a clone has yet to be built from the directory.
func (s *State) CheckNoPendingClones(source *Directory) error {
	for _, d := range s.Directories {
		if s.isUnbuiltClone(d) && !d.Removing && d.ClonedFrom.Directory == source.ID {
			if d.IsPlanClone() {
				return fault.New(fault.Busy, "the directory %s is being cloned for a drill of the plan %q: wait for that, or give it up with `drill --clean` and that plan; "+
					"`%s` needs no file, and also drops the plan's results", source.Name, d.ClonedFrom.Plan, hints.Command("drill", "forget", d.ClonedFrom.Plan))
			}
			return fault.New(fault.Busy, "the directory %s is being cloned to %s: wait for that, or give it up with `%s`",
				source.Name, d.Name, hints.Command("dir", "remove", d.Name.String()))
		}
	}
	return nil
}
