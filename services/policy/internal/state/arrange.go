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

// arrangements returns the rules that add, drop, move or change the role of a directory's standbys, in order of
// priority. The package comment shows them as its third table.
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

// arrange returns the next change that brings the directory's standbys closer to the configured set of copies. If no
// change is due, the decision has only the time at which to decide again. Nothing changes before an owner has first
// acquired the directory, or while a majority of the masters lacks a complete copy (the outcome "absent").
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

// regular returns the members (the nodes with a seat) that satisfy all conditions. It leaves out the configured soft
// copies, which do not count as masters or slaves.
func (c *clusterView) regular(conditions ...func(*member) bool) []*member {
	return filter(slices.DeleteFunc(slices.Clone(c.members), c.isSoft), conditions...)
}

// copiesWanted returns the wanted number of masters and slaves.
func (c *clusterView) copiesWanted() int { return c.want.Masters + c.want.Slaves }

// countInZone returns how many of the members in among are at other nodes of the same zone as node. It returns 0 if
// node has no zone.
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

// makeMaster returns the fact that turns a healthy slave into a master, if the directory has too few masters that are
// staying. Otherwise it returns nil. It prefers the zone with the fewest masters. If the slave in that zone is not
// healthy yet, makeMaster returns nil and so waits for that slave.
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

// leastNeeded returns the standby in among that the directory can best do without, or nil if among has no standby. It
// also returns nil while the owner is unhealthy or is leaving (due to lose its copy), because the owner must be
// replaced first.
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

// canSpare reports whether the copy m can be taken out of the group among, which must keep want copies. That is always
// so if want other copies are healthy.
//
// If m is gone, faulty or incomplete, it is enough that want other copies exist, healthy or not. However, if such an m
// is due to be dropped (leaving), it stays while another copy, its replacement, is still syncing.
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

// dropCopy returns the fact that takes the seat from the least needed standby, or nil if that standby must stay. The
// standby goes if enough other copies remain, or if its node is gone and retired (removed from the site for good). If
// the node is configured for a soft copy, the standby becomes that soft copy instead.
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

// makeSlave returns the fact that turns a surplus master into a slave. Failing that, it makes a slave of a soft copy
// that is no longer configured as soft, if the directory needs that copy to reach its wanted number of copies. It
// returns nil if neither applies.
func (c *clusterView) makeSlave() events.Fact {
	masters := c.regular((*member).isMaster)
	if m := c.leastNeeded(masters); m != nil && canSpare(m, masters, c.want.Masters) {
		return c.assignSeat(m.node, events.Slave)
	}
	// regular leaves out the configured soft copies, so a member with a soft role here is no longer configured as soft.
	for _, m := range c.regular((*member).stays) {
		if m.role.Soft() && len(c.regular((*member).stays)) <= c.copiesWanted() {
			return c.assignSeat(m.node, events.Slave)
		}
	}
	return nil
}

// bestFreeNode returns the best node for a new standby, or "" if no node can take one. existing are the copies that the
// standby will join. The node must have no seat of the directory, and must not be reserved for a soft copy. Zones with
// few existing copies are preferred, and then nodes with few seats.
//
// If the directory is a replica of another directory of this site (its original), the original's node is the last
// choice, because the loss of that node would take both.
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

// addCopy returns the fact that adds a standby if too few copies will remain once the leaving copies are dropped. If a
// standby is leaving and has no replacement yet, the new standby is recorded as its replacement. addCopy returns nil if
// no copy is needed, if no node is free, or if the owner, which is the source of the data, is not healthy.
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

// addSoftCopy returns the fact that gives a configured soft copy its seat, if the copy's node can take a seat and has
// none yet. Otherwise it returns nil. The owner must be healthy, because it is the source of the data.
func (c *clusterView) addSoftCopy() events.Fact {
	for _, node := range c.want.softNodes() {
		if c.owner.isHealthy() && c.v.s.acceptsCopies(node) && !c.v.d.Mapping.hasSeat(node) {
			return c.assignSeat(node, c.want.softRole(node))
		}
	}
	return nil
}

// moveCopy returns the fact that starts to move a standby to a node in a less crowded zone or with less load, or nil.
// The fact adds a new standby there, and the old standby is dropped once the new one is healthy. moveCopy acts only
// while all copies are healthy, and never moves the owner. A standby must first have been at its node for the throttle,
// the configured minimum time between moves.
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

// hasObsoleteFiles reports whether the node of a former standby should now delete its files of the directory. That is
// so if the node has no seat any more, still has the files and is running, and all wanted copies are healthy at other
// nodes.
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

// deleteFiles returns the request that makes a former standby's node delete its files of the directory.
func (v copySeat) deleteFiles() events.Fact {
	target, _ := v.target()
	f := v.release(target, v.Role)
	f.Remove = true
	return f
}
