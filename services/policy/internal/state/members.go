package state

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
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
}

func (m *member) isOwner() bool   { return !m.seat.Copy }
func (m *member) isMaster() bool  { return m.role == events.Master }
func (m *member) isHealthy() bool { return m.state == api.MemberSound }
func (m *member) stays() bool     { return !m.leaving }
func (m *member) isVoter() bool   { return m.isMaster() && m.isHealthy() }

// isBroken reports whether the copy is gone or faulty.
func (m *member) isBroken() bool { return m.state == api.MemberGone || m.state == api.MemberFaulty }

// clusterView is a directory seen as a set of copies. The methods that the owner's table uses accept a nil receiver.
type clusterView struct {
	v       *view
	members []*member // by node
	owner   *member   // nil before the first mapping
	// want is the configured set of copies, reduced to what the site has nodes for.
	want Cluster
	// wake is the next time at which a decision changes without a new fact; zero means never.
	wake events.Instant
}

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
	if len(c.regular()) > c.copiesWanted() { // otherwise a copy that was to be replaced is still needed
		for _, m := range c.members {
			m.leaving = m.leaving || v.d.Mapping.isBeingReplaced(m.node)
		}
	}
	return c
}

// fitToNodes reduces the wanted copies to the nodes that remain after a forced retirement.
func (c *clusterView) fitToNodes() {
	nodes := c.v.s.ActiveNodes()
	for seat := range c.v.d.Mapping.all() { // INSTANCES may have been recreated
		if seat.wanted() && !c.v.s.Retired[seat.Node] && !slices.Contains(nodes, seat.Node) {
			nodes = append(nodes, seat.Node)
		}
	}
	if len(nodes) <= c.want.Masters || c.v.s.Retired[c.want.SoftMaster] {
		c.want.SoftMaster = ""
	}
	if len(nodes) < c.want.Masters+len(c.want.softNodes()) || c.v.s.Retired[c.want.SoftSlave] {
		c.want.SoftSlave = ""
	}
	c.want.Masters = max(min(c.want.Masters, len(nodes)), 1)
	c.want.Slaves = max(c.want.Slaves-max(c.want.nodes()-len(nodes), 0), 0)
}

func (c *clusterView) memberAt(seat *seatView) *member {
	s, id := c.v.s, c.v.d.ID
	m := &member{seat: seat, node: seat.Node, role: seat.Role, position: s.Commits[id][c.v.s.clientName(seat.Node)]}
	if !seat.Copy {
		m.role = events.Master
	}
	var since events.Instant
	m.state, m.err, since = c.stateOf(seat)
	// A failure that begins in the future, because a clock was set back, does not count as lost.
	lost := m.isBroken() && since != 0 && c.isDue(since+events.Instant(replaceDelay))
	displaced := c.want.softRole(m.node) != "" && !c.isSoft(m)
	m.leaving = lost || displaced || s.Retired[m.node]
	return m
}

// isDue reports whether time t has come. If not, it schedules a new decision for t.
func (c *clusterView) isDue(t events.Instant) bool {
	if t > c.v.now {
		c.wake = Earlier(c.wake, t)
	}
	return t <= c.v.now
}

// stateOf returns the state of a seat's copy, and since when the copy is gone or faulty (zero if unknown).
func (c *clusterView) stateOf(seat *seatView) (state api.MemberState, err string, since events.Instant) {
	s, id := c.v.s, c.v.d.ID
	if !seat.targetAlive() {
		return api.MemberGone, "its " + seat.key().Service + " service does not run", s.Gone[seat.key()]
	}
	if f := seat.failure(); f != nil && !f.Release && keepsFailing(f) {
		return api.MemberFaulty, f.Message, f.At - events.Instant(retryMax)*events.Instant(f.Count-1)
	}
	r, reported := s.Reports[id][seat.Node]
	measure, measured := s.NodeMeasures[id][seat.Node]
	switch {
	case !seat.settled():
		return api.MemberPending, "", 0
	case reported && (r.Epoch == 0 || r.Epoch >= seat.Since):
		return api.MemberState(r.Condition), r.Error, r.At
	case seat.Copy:
		return api.MemberPending, "", 0
	// An owner sends reports only after it has seen the cluster configuration.
	case seat.Role == events.Master || measure.Complete:
		return api.MemberSound, "", 0
	case measured:
		return api.MemberAbsent, "", 0
	}
	return api.MemberPending, "", 0
}

// keepsFailing reports whether failed acquires indicate a faulty node. A lost quorum of the log does not.
func keepsFailing(f *Failure) bool {
	return f.Code == fault.NoSpace || f.Code == fault.Corrupt || f.Count >= faultyAfter && f.Code != fault.NoQuorum
}

// filter returns the members that satisfy all conditions.
func filter(members []*member, conditions ...func(*member) bool) (found []*member) {
	for _, m := range members {
		if !slices.ContainsFunc(conditions, func(holds func(*member) bool) bool { return !holds(m) }) {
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
