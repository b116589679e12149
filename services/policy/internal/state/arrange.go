package state

import (
	"cmp"
	"slices"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// arrangement is one row of the table that brings a directory's seats to the configured set.
type arrangement struct {
	name string
	step func(*clusterView) events.Fact // returns nil if the row does not apply
}

// arrangements returns the third table of the package comment.
func arrangements() []arrangement {
	return []arrangement{
		{"make a master", (*clusterView).makeMaster},
		{"give up a copy", (*clusterView).dropCopy},
		{"make a slave", (*clusterView).makeSlave},
		{"add a copy", (*clusterView).addCopy},
		{"add a soft copy", (*clusterView).addSoftCopy},
		{"move a copy", (*clusterView).moveCopy},
	}
}

// arrange returns the next change to the directory's set of seats, or else the time at which to decide again.
func (c *clusterView) arrange() Decision {
	if c.owner != nil && c.v.a.EverAcquired && c.v.d.Quorum.Outcome != events.OutcomeAbsent {
		for _, row := range arrangements() {
			if f := row.step(c); f != nil {
				return Decision{Rule: row.name, Fact: f, Stream: events.StreamDirectories}
			}
		}
	}
	return Decision{Wake: c.wake}
}

// isSoft reports whether a member is the soft copy that is configured for its node.
func (c *clusterView) isSoft(m *member) bool { return m.role == c.want.softRole(m.node) }

// regular returns the members that count as masters or slaves and satisfy all conditions.
func (c *clusterView) regular(conditions ...func(*member) bool) []*member {
	return filter(slices.DeleteFunc(slices.Clone(c.members), c.isSoft), conditions...)
}

// copiesWanted returns the wanted number of masters and slaves.
func (c *clusterView) copiesWanted() int { return c.want.Masters + c.want.Slaves }

// countInZone counts the given members, other than the node's own, that are in the node's zone.
func (c *clusterView) countInZone(node string, among []*member) int {
	zone := c.v.s.zone(node)
	if zone == "" {
		return 0
	}
	return len(filter(among, func(m *member) bool { return m.node != node && c.v.s.zone(m.node) == zone }))
}

func (c *clusterView) assignSeat(node string, role events.Role) events.Fact {
	return c.v.copySeat(node).mapTo(node, role)
}

// makeMaster gives a healthy slave a vote if there are too few masters. If a slave in a zone with fewer masters is not
// healthy yet, makeMaster waits for that slave.
func (c *clusterView) makeMaster() events.Fact {
	masters := c.regular((*member).isMaster, (*member).stays)
	if len(masters) >= c.want.Masters {
		return nil
	}
	// An unhealthy slave is a candidate only if it is not broken and has a healthy owner to sync from.
	isCandidate := func(m *member) bool {
		return !m.isMaster() && (m.isHealthy() || (!m.isBroken() && c.owner.isHealthy()))
	}
	best := least(c.regular((*member).stays, isCandidate), func(a, b *member) int {
		return cmp.Or(
			cmp.Compare(c.countInZone(a.node, masters), c.countInZone(b.node, masters)),
			trueFirst(a.isHealthy(), b.isHealthy()),
		)
	})
	if best == nil || !best.isHealthy() {
		return nil
	}
	return c.assignSeat(best.node, events.Master)
}

// leastNeeded returns the copy that is cheapest to lose. It returns nil if there is none, or if the owner is leaving or
// unhealthy and must be replaced first.
func (c *clusterView) leastNeeded(among []*member) *member {
	if c.owner.leaving || !c.owner.isHealthy() {
		return nil
	}
	tooManyMasters := len(c.regular((*member).isMaster)) > c.want.Masters
	// A master goes before a slave if there are too many masters, and otherwise a slave goes before a master.
	hasSurplusRole := func(m *member) bool { return m.isMaster() == tooManyMasters }
	standbys := filter(among, func(m *member) bool { return !m.isOwner() })
	return least(standbys, func(a, b *member) int {
		return cmp.Or(
			trueFirst(a.leaving, b.leaving),
			trueFirst(a.isBroken(), b.isBroken()),
			trueFirst(!a.isHealthy(), !b.isHealthy()),
			trueFirst(a.role.Soft(), b.role.Soft()),
			trueFirst(hasSurplusRole(a), hasSurplusRole(b)),
			cmp.Compare(c.countInZone(b.node, among), c.countInZone(a.node, among)), // the most crowded zone first
			cmp.Compare(c.v.s.seatCount(b.node), c.v.s.seatCount(a.node)),           // the busiest node first
		)
	})
}

// canSpare reports whether at least want members remain without m. If m is or may be healthy, that many others must be
// healthy. Otherwise they need only exist, but a leaving m stays while its replacement is still syncing.
func canSpare(m *member, among []*member, want int) bool {
	others := filter(among, func(other *member) bool { return other != m })
	if len(filter(others, (*member).isHealthy)) >= want {
		return true
	}
	syncing := filter(others, func(other *member) bool { return !other.isHealthy() && !other.isBroken() })
	unusable := m.isBroken() || m.state == api.MemberAbsent
	awaitsReplacement := m.leaving && len(syncing) > 0
	return len(others) >= want && unusable && !awaitsReplacement
}

// dropCopy unmaps a surplus standby, or one whose node is retired and gone. If the node is configured for a soft copy,
// the standby becomes that soft copy instead.
func (c *clusterView) dropCopy() events.Fact {
	all := c.regular()
	m := c.leastNeeded(all)
	if m == nil {
		return nil
	}
	goneForGood := c.v.s.Retired[m.node] && m.state == api.MemberGone
	if !goneForGood {
		if !canSpare(m, all, c.copiesWanted()) {
			return nil
		}
		// A master that can vote stays until enough other masters can.
		votes := m.isMaster() && !m.isBroken()
		if votes && !canSpare(m, c.regular((*member).isMaster), c.want.Masters) {
			return nil
		}
	}
	if role := c.want.softRole(m.node); role != "" {
		return c.assignSeat(m.node, role)
	}
	return &events.CopyUnmapped{Directory: c.v.d.ID, Pool: c.v.d.Name.Pool, Node: m.node, At: c.v.now}
}

// makeSlave turns a surplus master into a slave, and likewise a former soft copy that is still needed.
func (c *clusterView) makeSlave() events.Fact {
	masters := c.regular((*member).isMaster)
	if m := c.leastNeeded(masters); m != nil && canSpare(m, masters, c.want.Masters) {
		return c.assignSeat(m.node, events.Slave)
	}
	for _, m := range c.regular((*member).stays) {
		if m.role.Soft() && len(c.regular((*member).stays)) <= c.copiesWanted() {
			return c.assignSeat(m.node, events.Slave)
		}
	}
	return nil
}

// bestFreeNode returns the best node for a copy in addition to the given members, or "" if no node can take one.
func (c *clusterView) bestFreeNode(existing []*member) (best string) {
	original := c.v.originalNode()
	order := func(a, b string) int {
		return cmp.Or(
			trueFirst(a != original, b != original), // a same-site replica protects least at the node of its original
			cmp.Compare(c.countInZone(a, existing), c.countInZone(b, existing)),
			cmp.Compare(c.v.s.seatCount(a), c.v.s.seatCount(b)),
		)
	}
	for _, share := range c.v.s.Spreads[events.ServiceReplayer] {
		node := share.Node
		free := c.v.s.acceptsCopies(node) && !c.v.d.Mapping.hasSeat(node) && c.want.softRole(node) == ""
		if free && (best == "" || order(node, best) < 0) {
			best = node
		}
	}
	return best
}

// addSlave maps a new standby to a node. It starts as a slave because it must not vote before it is healthy. replaces
// is the node whose copy it replaces, or "".
func (c *clusterView) addSlave(node, replaces string) events.Fact {
	f := c.v.copySeat(node).mapping(node, events.Slave)
	f.Replaces = replaces
	return (*events.CopyMapped)(f)
}

// addCopy maps a new standby if too few copies will remain. The owner must be healthy, because it is the source of the
// data.
func (c *clusterView) addCopy() events.Fact {
	staying := c.regular((*member).stays)
	if len(staying) >= c.copiesWanted() || !c.owner.isHealthy() {
		return nil
	}
	node := c.bestFreeNode(staying)
	if node == "" {
		return nil
	}
	for _, m := range c.regular() {
		if m.leaving && !m.isOwner() && !c.v.d.Mapping.isBeingReplaced(m.node) {
			return c.addSlave(node, m.node)
		}
	}
	return c.addSlave(node, "")
}

// addSoftCopy maps a configured soft copy to its node, if that has no seat yet. The owner must be healthy, as in addCopy.
func (c *clusterView) addSoftCopy() events.Fact {
	for _, node := range c.want.softNodes() {
		if c.owner.isHealthy() && c.v.s.acceptsCopies(node) && !c.v.d.Mapping.hasSeat(node) {
			return c.assignSeat(node, c.want.softRole(node))
		}
	}
	return nil
}

// moveCopy starts to replace a copy if another node has a better zone or less load. It acts only while all copies are
// healthy, and never moves the owner.
func (c *clusterView) moveCopy() events.Fact {
	all := c.regular()
	if len(all) != c.copiesWanted() || len(c.regular((*member).isHealthy, (*member).stays)) != len(all) {
		return nil
	}

	// Try the copies in the most crowded zones first, and among them those at the busiest nodes.
	slices.SortStableFunc(all, func(a, b *member) int {
		return cmp.Or(
			cmp.Compare(c.countInZone(b.node, c.members), c.countInZone(a.node, c.members)),
			cmp.Compare(c.v.s.seatCount(b.node), c.v.s.seatCount(a.node)),
		)
	})
	throttle := events.Instant(max(c.v.s.Placement.Throttle, 0))
	for _, m := range all {
		others := filter(all, func(other *member) bool { return other != m })
		to := c.bestFreeNode(others)
		if m.isOwner() || to == "" || to == c.v.originalNode() {
			continue
		}
		byZone := cmp.Compare(c.countInZone(to, others), c.countInZone(m.node, others))
		// A difference of one seat does not count: the move would only reverse it.
		byLoad := cmp.Compare(c.v.s.seatCount(to)+1, c.v.s.seatCount(m.node))
		better := byZone < 0 || (byZone == 0 && byLoad < 0)
		clockSetBack := m.seat.At > c.v.now+throttle
		if better && (clockSetBack || c.dueOrWakeAt(m.seat.At+throttle)) {
			return c.addSlave(to, m.node)
		}
	}
	return nil
}

// hasObsoleteFiles reports whether a node without a seat still has files, although the directory has all its copies
// elsewhere.
func (v copySeat) hasObsoleteFiles() bool {
	c := v.cluster
	if c == nil || c.owner == nil {
		return false
	}
	hadSeat := v.Vacated && v.Epoch > 0
	if !hadSeat || v.Node == v.owner.Node || v.owner.occupies(v.Node) {
		return false
	}
	canDelete := c.v.a.Copies[v.Node] > 0 && c.v.s.serviceAlive(v.Node, events.ServiceReplayer)
	return canDelete && c.owner.isHealthy() && len(c.regular((*member).isHealthy)) >= c.copiesWanted()
}

func (v copySeat) deleteFiles() events.Fact {
	target, _ := v.target()
	f := v.release(target, v.Role)
	f.Remove = true
	return f
}
