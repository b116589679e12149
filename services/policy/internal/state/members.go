package state

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quorum"
	"tidemark/internal/proto/api"
)

const (
	// replaceDelay is how long a copy must be gone or faulty before it is replaced at another node.
	replaceDelay = 10 * time.Minute
	// faultyAfter is the number of consecutive transient acquire failures that makes a copy faulty.
	faultyAfter = 3
)

// member is a node with a seat, the owner's included, and the state of its copy.
type member struct {
	seat     *seatView
	node     string
	role     events.Role // the owner counts as a master, even at a replica site
	state    api.MemberState
	err      string
	position events.Position // its commit position
	// leaving is set if the copy will be dropped once there are enough others.
	leaving bool
	// damaged and failing are set if its host reports it as healthy, but with damaged blocks, or on a failing disk.
	damaged, failing bool
}

func (m *member) isOwner() bool   { return !m.seat.Copy }
func (m *member) isMaster() bool  { return m.role == events.Master }
func (m *member) isHealthy() bool { return m.state == api.MemberHealthy }
func (m *member) stays() bool     { return !m.leaving }
func (m *member) isVoter() bool   { return m.isMaster() && m.isHealthy() }

func (m *member) hasGoodDisk() bool { return !m.failing }

// isBroken reports whether the copy is gone or faulty.
func (m *member) isBroken() bool { return m.state == api.MemberGone || m.state == api.MemberFaulty }

// clusterView is a directory seen as a set of copies. The methods that the owner's table uses accept a nil receiver.
type clusterView struct {
	v       *view
	members []*member // by node
	owner   *member   // nil before the first mapping
	// want is the configured set of copies, reduced to fit the site's nodes.
	want Cluster
	// wake is the next time at which a decision changes without a new fact; zero means never.
	wake events.Instant
}

// newClusterView returns a view of a directory as a set of copies. The view has one member for each node with a seat.
// It determines which members are faulty, and which are leaving, that is, due to be dropped once there are enough other
// copies.
func newClusterView(v *view) *clusterView {
	c := &clusterView{v: v, want: v.d.Cluster.OrSingle()}
	if len(v.s.Retired) > 0 {
		c.fitToNodes()
	}
	if v.owner.wanted() && v.owner.Node != "" {
		c.owner = c.memberAt(&v.owner)
		c.members = append(c.members, c.owner)
	}
	for node, seat := range v.d.Mapping.Copies {
		if seat.wanted() {
			c.members = append(c.members, c.memberAt(v.copySeat(node)))
		}
	}
	slices.SortFunc(c.members, func(a, b *member) int { return strings.Compare(a.node, b.node) })

	c.spareFailing()
	// A copy that another one replaces is due to be dropped, but only while the directory has more copies than it wants.
	if len(c.regular()) > c.copiesWanted() {
		staying := filter(c.members, (*member).stays) // a replacement that is leaving itself replaces nothing
		for _, m := range c.members {
			if slices.ContainsFunc(staying, func(other *member) bool { return other.seat.Replaces == m.node }) {
				m.leaving = true
			}
		}
	}
	return c
}

// spareFailing marks the copies on failing disks as faulty, so that they are replaced, as far as the directory can do
// without them. A master is marked only if the other voters still form a quorum. Nothing is marked unless some voter
// has a good disk. The owner is considered first. A marked copy is due to be dropped (leaving) once its report is
// replaceDelay old.
func (c *clusterView) spareFailing() {
	failing := filter(c.members, func(m *member) bool { return m.failing })
	if len(failing) == 0 || !c.hasGoodVoter() {
		return
	}
	slices.SortStableFunc(failing, func(a, b *member) int { return trueFirst(a.isOwner(), b.isOwner()) })
	masters := min(c.v.d.Cluster.OrSingle().Masters, len(filter(c.members, (*member).isMaster)))
	needed := masters/2 + 1
	for _, m := range failing {
		if !m.isMaster() || len(filter(c.members, (*member).isVoter)) > needed {
			r := c.v.s.Reports[c.v.d.ID][m.node]
			m.state = api.MemberFaulty
			m.err = r.Failing
			m.leaving = m.leaving || c.dueOrWakeAt(r.At+events.Instant(replaceDelay))
		}
	}
}

// hasGoodVoter reports whether some voter's disk is not failing.
func (c *clusterView) hasGoodVoter() bool {
	return len(filter(c.members, (*member).isVoter, (*member).hasGoodDisk)) > 0
}

// fitToNodes reduces the wanted numbers of copies, in c.want, to what the site's nodes can hold. Too few nodes may
// remain after a node was retired (removed from the site) by force. Slaves are given up first, then the soft slave,
// then the soft master, and masters last. A soft copy at a retired node is always given up.
func (c *clusterView) fitToNodes() {
	nodes := c.v.s.withSeatsOf(c.v.d, c.v.s.ActiveNodes())
	if len(nodes) <= c.want.Masters || c.v.s.Retired[c.want.SoftMaster] {
		c.want.SoftMaster = ""
	}
	if len(nodes) < c.want.Masters+len(c.want.softNodes()) || c.v.s.Retired[c.want.SoftSlave] {
		c.want.SoftSlave = ""
	}
	c.want.Masters = max(min(c.want.Masters, len(nodes)), 1)
	shortfall := max(c.want.nodes()-len(nodes), 0)
	c.want.Slaves = max(c.want.Slaves-shortfall, 0)
}

// memberAt returns the member for a seat: the seat's node, with the role and health of its copy. The member is marked
// as leaving (due to be dropped) if its copy has been gone or faulty for replaceDelay, if its node is to have a soft
// copy instead, or if its node is retired.
func (c *clusterView) memberAt(seat *seatView) *member {
	s, id := c.v.s, c.v.d.ID
	m := &member{seat: seat, node: seat.Node, role: seat.Role, position: s.Commits[id][c.v.s.followerName(seat.Node)]}
	if !seat.Copy {
		m.role = events.Master
	}
	var since events.Instant
	m.state, m.err, since = c.stateOf(seat)
	// An outdated report must not count. For a healthy copy, stateOf returns a time only if the report is current.
	if r := s.Reports[id][seat.Node]; m.isHealthy() && since != 0 {
		m.damaged = r.Damaged
		m.failing = r.Failing != ""
	}
	// A failure that begins in the future, because a clock was set back, does not count as lost.
	lost := m.isBroken() && since != 0 && c.dueOrWakeAt(since+events.Instant(replaceDelay))
	displaced := c.want.softRole(m.node) != "" && !c.isSoft(m) // its node is to have a soft copy instead
	m.leaving = lost || displaced || s.Retired[m.node]
	return m
}

// dueOrWakeAt reports whether time t has come. If not, it schedules a new decision for t.
func (c *clusterView) dueOrWakeAt(t events.Instant) bool {
	if t > c.v.now {
		c.wake = Earlier(c.wake, t)
	}
	return t <= c.v.now
}

// stateOf returns the state of a seat's copy, why it is gone or faulty, and when that state began (zero if unknown).
func (c *clusterView) stateOf(seat *seatView) (state api.MemberState, reason string, since events.Instant) {
	s, id := c.v.s, c.v.d.ID
	if !seat.targetAlive() {
		return api.MemberGone, "its " + seat.key().Service + " service does not run", s.Gone[seat.key()]
	}
	if f := seat.failure(); f != nil && !f.Release && keepsFailing(f) {
		// Only the time of the latest failure is known. Estimate the first failure's time from the count and the longest
		// retry delay. Otherwise each retry would restart the wait (replaceDelay) after which a faulty copy is replaced.
		return api.MemberFaulty, f.Message, f.At - events.Instant(retryMax)*events.Instant(f.Count-1)
	}
	r, reported := s.Reports[id][seat.Node]
	measure, measured := s.NodeMeasures[id][seat.Node]
	switch {
	case !seat.settled():
		return api.MemberPending, "", 0
	case reported && (r.Epoch == 0 || r.Epoch >= seat.Since): // a report without an epoch counts as current
		return api.MemberState(r.Condition), r.Error, r.At
	case seat.Copy:
		return api.MemberPending, "", 0
	// An owner reports its condition only once it knows that the directory has standbys. Until then, a primary counts as
	// healthy, and so does a replica whose last measurement shows a complete copy.
	case seat.Role == events.Master || measure.Complete:
		return api.MemberHealthy, "", 0
	case measured:
		return api.MemberAbsent, "", 0
	}
	return api.MemberPending, "", 0
}

// keepsFailing reports whether a node's failure to acquire a seat shows that the node's copy is faulty. A full disk or
// corruption shows that at once, and other errors only when they repeat. A lost quorum of the site's NATS servers never
// counts, because it is not the node's fault.
func keepsFailing(f *Failure) bool {
	if f.Code == fault.NoSpace || f.Code == fault.Corrupt {
		return true
	}
	return f.Count >= faultyAfter && f.Code != fault.NoQuorum
}

// filter returns the members that satisfy all conditions.
func filter(members []*member, conditions ...func(*member) bool) (found []*member) {
	for _, m := range members {
		failsOne := slices.ContainsFunc(conditions, func(holds func(*member) bool) bool { return !holds(m) })
		if !failsOne {
			found = append(found, m)
		}
	}
	return found
}

// least returns the first minimal member, or nil if there are none.
func least(members []*member, order func(a, b *member) int) *member {
	if len(members) == 0 {
		return nil
	}
	return slices.MinFunc(members, order)
}

// trueFirst orders true before false.
func trueFirst(a, b bool) int { return cmp.Compare(boolToInt(b), boolToInt(a)) }

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// apiMembers returns the members in the form of the API.
func (c *clusterView) apiMembers() []api.Member {
	all := make([]api.Member, len(c.members))
	for i, m := range c.members {
		all[i] = api.Member{
			Node: m.node, Follower: c.v.s.followerName(m.node), Zone: c.v.s.zone(m.node), Role: m.role,
			Position: m.position, State: m.state, Error: prose.Read(m.err), Leaving: m.leaving, Removed: c.v.s.Retired[m.node],
		}
	}
	return all
}

// describe describes the copies as recorded in the log.
func (c *clusterView) describe() *api.Cluster {
	configured := c.v.d.Cluster.OrSingle()
	out := &api.Cluster{
		Directory: c.v.d.Name.String(), Masters: configured.Masters, Slaves: configured.Slaves,
		SoftSlave: configured.SoftSlave, SoftMaster: configured.SoftMaster,
		Owner: c.v.owner.Node, Nodes: c.apiMembers(), Pending: c.describePending(),
		DefaultMasters: configured.DefaultMasters, SingleMaster: c.v.s.hasSingleMaster(c.v.d),
	}
	ResolveQuorum(out)
	return out
}

// ResolveQuorum determines from the copies in c.Nodes whether a directory's masters have a quorum. It stores the result
// in c: the outcome and its reason, the flags that say what clients may do, and the agreed position with the node that
// has it (Focus).
//
// The quorum is a majority of the configured masters, but only masters that already have a seat are counted. So raising
// the configured number never loses the quorum. A faulty or gone master is passed to [quorum.Resolve] without a role,
// so a surplus master or a master that is being replaced does not raise the number of votes needed.
func ResolveQuorum(c *api.Cluster) {
	nodes := make([]quorum.Node, len(c.Nodes))
	configured := Cluster{SoftSlave: c.SoftSlave, SoftMaster: c.SoftMaster}
	seats := 0                 // of masters
	var silent, empty []string // the masters that cannot vote, and those without a complete copy
	for i, m := range c.Nodes {
		n := quorum.Node{
			Role: m.Role, Position: m.Position, Absent: m.State == api.MemberAbsent, Pending: m.State == api.MemberPending,
			Faulty: m.State == api.MemberFaulty || m.State == api.MemberGone,
		}
		if m.Role == events.Master {
			seats++
		}
		switch {
		case m.Role == events.Master && n.Faulty:
			n.Role = quorum.None
			silent = append(silent, m.Node+" is "+string(m.State))
		case m.Role == events.Master && n.Absent:
			empty = append(empty, m.Node)
		case m.Role.Soft() && m.Role != configured.softRole(m.Node): // a former soft copy that is about to change its role
			n.Role = quorum.None
		}
		nodes[i] = n
	}

	masters := min(c.Masters, seats)
	r, _ := quorum.Resolve(masters, nodes) // fails only for the role super-root, which no member has
	c.Outcome = r.Outcome
	c.Quorum = r.Quorum
	c.Flags = append([]quorum.Flag{}, r.Flags...)
	if seats < c.Masters { // a client that waits for this flag relies on all configured masters
		c.Flags = slices.DeleteFunc(c.Flags, func(f quorum.Flag) bool { return f == quorum.MastersSynced })
	}

	c.Reason = ""
	c.Position = nil
	c.Focus = nil
	c.SoftFocus = ""
	if r.SoftFocus >= 0 {
		c.SoftFocus = c.Nodes[r.SoftFocus].Node
	}
	switch {
	case r.Outcome == events.OutcomeAgreed:
		c.Position = &r.Position
		c.Focus = &c.Nodes[r.Focus].Node
	case seats == 0, seats == 1 && len(empty) == 1: // the very first copy is being created
		c.Outcome = events.OutcomeWait
		c.Flags = []quorum.Flag{}
	case r.Outcome == events.OutcomeAbsent:
		c.Reason = "a majority of the masters has no complete copy: there is none at " + strings.Join(empty, ", ")
	case r.Outcome == events.OutcomeNoQuorum:
		c.Reason = fmt.Sprintf("%d of %d masters must vote: %s", r.Quorum, masters, strings.Join(silent, ", "))
	}
}

// MarkNoQuorum changes the description of a directory's copies to show that the site's NATS servers have lost their
// quorum. Only soft copies can then be read or written, whatever the masters agree on.
func MarkNoQuorum(c *api.Cluster) {
	c.Outcome = events.OutcomeNoQuorum
	c.Position = nil
	c.Focus = nil
	c.Flags = slices.DeleteFunc(c.Flags, func(f quorum.Flag) bool { return f != quorum.ReadSoft && f != quorum.WriteSoft })
}

func (c *clusterView) quorumResult() QuorumResult {
	now := api.Cluster{Masters: c.v.d.Cluster.OrSingle().Masters, SoftSlave: c.want.SoftSlave, Nodes: c.apiMembers()}
	ResolveQuorum(&now)
	return QuorumResult{now.Outcome, now.Reason}
}

// quorumChange returns the fact that tells the owner that the quorum outcome of the directory's masters has changed, or
// nil if there is nothing to tell. The undecided outcome, OutcomeWait, is never published. A directory with a single
// master counts as agreed, because that master determines by itself whether it can accept writes. Such a directory gets
// a fact only to clear an earlier outcome.
func (c *clusterView) quorumChange() events.Fact {
	if c == nil {
		return nil
	}
	current := QuorumResult{Outcome: events.OutcomeAgreed}
	d := c.v.d
	if d.Cluster.Masters > 1 && len(filter(c.members, (*member).isMaster)) > 1 {
		current = c.quorumResult()
	}
	agreedAllAlong := current.Outcome == events.OutcomeAgreed && d.Quorum.Outcome == ""
	if current == d.Quorum || current.Outcome == events.OutcomeWait || agreedAllAlong {
		return nil
	}
	return &events.QuorumChanged{Directory: d.ID, Pool: d.Name.Pool, Outcome: current.Outcome, Reason: current.Reason, At: c.v.now}
}

// describePending tells an operator how the directory's current copies differ from the configured set, or returns "" if
// they match.
func (c *clusterView) describePending() string {
	configured := c.v.d.Cluster.OrSingle()
	has := func(role events.Role) int {
		return len(filter(c.members, func(m *member) bool { return m.role == role }))
	}
	soft := filter(c.members, c.isSoft)
	lacking := slices.DeleteFunc(configured.softNodes(), func(node string) bool {
		return slices.ContainsFunc(soft, func(m *member) bool { return m.node == node })
	})
	leaving := filter(c.members, func(m *member) bool { return m.leaving && !m.isBroken() })

	switch {
	case has(events.Master) != configured.Masters || has(events.Slave) != configured.Slaves:
		return fmt.Sprintf("it has %s and %s, and is to have %d and %d",
			Plural(has(events.Master), "master", "masters"), Plural(has(events.Slave), "slave", "slaves"), configured.Masters, configured.Slaves)
	case len(lacking) > 0:
		return "node " + lacking[0] + " is to have a " + roleText(configured.softRole(lacking[0]))
	case has(events.SoftSlave)+has(events.SoftMaster) > len(soft):
		return "it has one extra soft copy"
	case len(leaving) > 0:
		return "the copy at node " + leaving[0].node + " will be removed"
	}
	return ""
}
