package state

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"tidemark/events"
)

// DefaultThrottle is how long a replica stays at a node before it may be moved for balance.
const DefaultThrottle = 300 * time.Second

// Rebalance returns the replicas that should move now, longest-placed first, and the time at which the next one may
// move (zero if that needs a new fact). The table row "rebalance" decides each actual move.
func (s *State) Rebalance(now events.Instant) (move []events.DirectoryID, wake events.Instant) {
	candidates := s.moveCandidates(s.Spreads[events.ServiceReplayer])
	if len(candidates) == 0 {
		return nil, 0
	}
	plan := s.Plan()
	for _, d := range candidates {
		v := newView(plan, d.ID, now, "")
		if !v.mayMove() || !v.isBetterElsewhere() {
			continue
		}
		if until := v.throttleEnd(); until > now {
			wake = Earlier(wake, until)
			continue
		}
		move = append(move, d.ID)
		plan.Anticipate(v.rebalance())
	}
	return move, wake
}

// mayMove reports whether balancing may move a directory. It must be a settled, complete, unpaused replica whose
// primary is reachable. A master stays with its data. An owner with copies stays too, because it could displace one of
// them. So does a replica that retains its past, whose points would expire at the old node.
func (v *view) mayMove() bool {
	staysReplica := v.owner.Role == events.Slave && v.d.Intent.Role == events.Slave && !v.d.Removing
	if !staysReplica || v.d.Settings.Paused || v.d.Settings.Retain > 0 {
		return false
	}
	following := v.owner.settled() && !v.isSyncing() && !v.primaryUnreachable()
	return following && !v.d.Mapping.hasCopies()
}

// isSyncing reports whether the replica was last measured in its first sync or a resync, which a move would restart.
func (v *view) isSyncing() bool {
	m, known := v.s.Measures[v.d.ID]
	return known && m.Node == v.d.Mapping.Owner.Node && !m.Complete
}

// throttleEnd returns when the directory's throttle ends. A mapping more than a throttle in the future is ignored,
// because the clock must have been set back.
func (v *view) throttleEnd() events.Instant {
	if v.s.Placement.Throttle <= 0 || v.owner.At > v.now+events.Instant(v.s.Placement.Throttle) {
		return 0
	}
	return v.owner.At + events.Instant(v.s.Placement.Throttle)
}

// isBetterElsewhere reports whether a replica should leave its live node, for balance or to get away from its original.
func (v *view) isBetterElsewhere() bool {
	spread := v.s.Spreads[events.ServiceReplayer]
	from := spread.share(v.d.Mapping.Owner.Node)
	to := v.leastLoaded(events.ServiceReplayer, v.d.Mapping.Owner.Node)
	if !from.Alive || to.Node == "" {
		return false
	}
	return v.sharesNodeWithOriginal() || spread.shouldMove(from, to, v.s.weight(v.d.ID), v.s.Placement.By)
}

// mustMove is the condition of the row "rebalance".
func (v *view) mustMove() bool {
	return v.mayMove() && v.throttleEnd() <= v.now && v.isBetterElsewhere()
}

// rebalance maps a replica to the least loaded node. The current host then releases it, quiesced, before the new node
// gets an acquire.
func (v *view) rebalance() events.Fact {
	return v.owner.mapTo(v.leastLoadedNode(events.Slave, v.owner.Node), events.Slave)
}

// leastLoadedNode returns the least loaded live node other than except, or "".
func (v *view) leastLoadedNode(role events.Role, except string) string {
	return v.leastLoaded(events.ServiceOf(role), except).Node
}

// Plan returns a state for deciding on several directories before any of the facts is in the log. With
// [State.Anticipate], later decisions see the load of earlier mappings. All other data is shared with s and must not be
// modified.
func (s *State) Plan() *State {
	plan := *s
	plan.Pooled = maps.Clone(s.Pooled)
	plan.Replaced = maps.Clone(s.Replaced)
	plan.Spreads = make(map[string]Spread, len(s.Spreads))
	for service, p := range s.Spreads {
		plan.Spreads[service] = slices.Clone(p)
	}
	return &plan
}

// Anticipate applies a decision's load to a plan. A plan takes at most one decision for each directory.
func (s *State) Anticipate(fact events.Fact) {
	id, _ := DirectoryOf(fact)
	d := s.Directories[id]
	if d == nil {
		return
	}
	switch f := fact.(type) {
	case *events.DirectoryMapped:
		s.addLoad(d, d.Mapping.copyAt(f.Node), -1) // a standby's seat at that node is vacated
		s.moveLoad(d, d.Mapping.Owner, d.Mapping.Owner.remapped(f))
		if formerOwner, ok := d.Mapping.formerOwnerSeat(f); ok {
			s.addLoad(d, formerOwner, 1)
		}
	case *events.CopyMapped:
		before := d.Mapping.copyAt(f.Node)
		s.moveLoad(d, before, before.remapped((*events.DirectoryMapped)(f)))
	case *events.CopyUnmapped:
		if !d.Mapping.isBeingReplaced(f.Node) { // otherwise it is already discounted
			s.addLoad(d, d.Mapping.copyAt(f.Node), -1)
		}
	}
}

// placementOf converts a configuration. An unknown criterion means balancing by count.
func placementOf(f *events.PlacementConfigured) Placement {
	p := Placement{f.Throttle, f.By}
	if p.By != events.BalanceSize && p.By != events.BalanceWrites {
		p.By = events.BalanceCount
	}
	return p
}

// Share is the load of one instance.
type Share struct {
	Node        string
	Alive       bool // alive and not retired, so it may get more seats
	Directories int
	Weight      uint64 // of its directories; their number when balancing by count
}

// Spread is the load of one service on each node that is alive or has seats, sorted by node. It is derived from the
// mappings, instances and weights.
type Spread []Share

// changeShare changes an instance's share, and drops it if the instance is dead and has no load.
func (s *State) changeShare(k Key, change func(*Share)) {
	p := s.Spreads[k.Service]
	i, found := slices.BinarySearchFunc(p, k.Node, func(h Share, node string) int { return strings.Compare(h.Node, node) })
	if !found {
		p = slices.Insert(p, i, Share{Node: k.Node})
	}
	change(&p[i])
	if p[i] == (Share{Node: k.Node}) {
		p = slices.Delete(p, i, i+1)
	}
	s.Spreads[k.Service] = p
	if len(p) == 0 {
		delete(s.Spreads, k.Service)
	}
}

func (p Spread) share(node string) Share {
	i, found := slices.BinarySearchFunc(p, node, func(h Share, node string) int { return strings.Compare(h.Node, node) })
	if !found {
		return Share{}
	}
	return p[i]
}

// least returns the share of the least loaded live node, or the zero value. Ties go to the node with fewer directories,
// then fewer of the same pool, then the first name.
func (p Spread) least(ofPool func(node string) int, except ...string) Share {
	var best Share
	for _, h := range p {
		if !h.Alive || slices.Contains(except, h.Node) {
			continue
		}
		order := cmp.Or(cmp.Compare(h.Weight, best.Weight), cmp.Compare(h.Directories, best.Directories))
		if best.Node == "" || order < 0 || (order == 0 && ofPool(h.Node) < ofPool(best.Node)) {
			best = h
		}
	}
	return best
}

// poolShare identifies the directories of one pool at one instance.
type poolShare struct {
	Key
	Pool string
}

// leastLoaded returns the share of the best live node for the directory, other than except. A same-site replica goes to
// its original's node only if there is no other node and it was never mapped elsewhere: restarting the other node must
// not fill the original's disk.
func (v *view) leastLoaded(service, except string) Share {
	ofPool := func(node string) int { return v.s.Pooled[poolShare{Key{node, service}, v.d.Name.Pool}] }
	best := v.s.Spreads[service].least(ofPool, except, v.originalNode())
	if best.Node == "" && (v.d.Mapping.Owner.Node == "" || v.sharesNodeWithOriginal()) {
		return v.s.Spreads[service].least(ofPool, except)
	}
	return best
}

// live returns the number of live nodes and their total weight.
func (p Spread) live() (nodes int, weight uint64) {
	for _, h := range p {
		if h.Alive {
			nodes++
			weight += h.Weight
		}
	}
	return nodes, weight
}

// uneven reports whether the loads of two live nodes differ enough for a move to be considered.
func (p Spread) uneven() bool {
	var least, most uint64
	nodes := 0
	for _, h := range p {
		if !h.Alive {
			continue
		}
		nodes++
		if nodes == 1 {
			least = h.Weight
			most = h.Weight
		}
		least = min(least, h.Weight)
		most = max(most, h.Weight)
	}
	return most > least+1
}

// shouldMove reports whether a directory of the given weight should move to the least loaded node. When balancing by
// count, the source must have a surplus. When balancing by weight, the source must stay heavier than the destination by
// more than weights can drift without a new measurement. Each move then lowers the sum of the squared loads, so nothing
// moves back.
func (p Spread) shouldMove(from, to Share, weight uint64, by events.Balance) bool {
	if by == events.BalanceCount {
		return from.Directories >= to.Directories+2 && p.overfull(from.Directories)
	}
	nodes, total := p.live()
	aboveMean := from.Weight*uint64(nodes) > total
	if !aboveMean {
		return false
	}
	margin := total / uint64(nodes) / marginDivisor
	return from.Weight > to.Weight+2*weight+2*margin
}

// overfull reports whether a node with this many directories has a surplus. With m directories on n nodes, m mod n
// nodes have one more than the others, and nodes that already have the extra one keep it.
func (p Spread) overfull(directories int) bool {
	nodes := 0
	total := 0
	full := 0 // the nodes that have at least as many directories
	for _, h := range p {
		if !h.Alive {
			continue
		}
		nodes++
		total += h.Directories
		if h.Directories >= directories {
			full++
		}
	}
	evenShare := total / nodes
	extras := total % nodes // so many nodes may have one more
	return directories > evenShare+1 || (directories == evenShare+1 && full > extras)
}

// marginDivisor sets the minimum gain of a move, as a fraction of the mean weight of a node.
const marginDivisor = 10

// moveCandidates returns the directories of nodes with more than the mean load, and the replicas that share a node with
// their original.
func (s *State) moveCandidates(p Spread) []*Directory {
	nodes, weight := p.live()
	var candidates []*Directory
	uneven := p.uneven()
	mayShareWithOriginal := nodes > 1 && slices.ContainsFunc(s.allPools(), func(pool *Pool) bool { return pool.CopyOf != "" })
	for _, h := range p {
		surplus := uneven && h.Weight*uint64(nodes) > weight
		if !h.Alive || (!surplus && !mayShareWithOriginal) {
			continue
		}
		for id := range s.Mapped[Key{h.Node, events.ServiceReplayer}] {
			if surplus || newView(s, id, 0, "").sharesNodeWithOriginal() {
				candidates = append(candidates, s.Directories[id])
			}
		}
	}
	slices.SortFunc(candidates, func(a, b *Directory) int {
		return cmp.Or(cmp.Compare(a.Mapping.Owner.At, b.Mapping.Owner.At), strings.Compare(string(a.ID), string(b.ID)))
	})
	return candidates
}

// moveLoad transfers a directory's weight from one seat to another.
func (s *State) moveLoad(d *Directory, from, to Seat) {
	s.addLoad(d, from, -1)
	s.addLoad(d, to, 1)
}

func (s *State) addAllLoads(d *Directory, sign int) {
	for seat := range d.Mapping.all() {
		s.addLoad(d, seat, sign)
	}
}

// addLoad adds (sign 1) or removes (sign -1) a seat's contribution to Spreads, Pooled and Replaced.
func (s *State) addLoad(d *Directory, seat Seat, sign int) {
	if !seat.wanted() || seat.Node == "" {
		return
	}
	pooled := poolShare{seat.key(), d.Name.Pool}
	s.Pooled[pooled] += sign
	if s.Pooled[pooled] == 0 {
		delete(s.Pooled, pooled)
	}
	if seat.Replaces != "" {
		s.Replaced[seat.Replaces] += sign
		if s.Replaced[seat.Replaces] == 0 {
			delete(s.Replaced, seat.Replaces)
		}
	}
	weight := s.weight(d.ID)
	s.changeShare(seat.key(), func(h *Share) {
		h.Directories += sign
		if sign < 0 {
			h.Weight -= weight
		} else {
			h.Weight += weight
		}
	})
}

// The base weights of a directory, so that many new, unmeasured directories still count as load.
const (
	sizeBase = 64 << 20 // bytes
	rateBase = 64 << 10 // bytes per second
)

// weight returns the load that a directory adds to its node.
func (s *State) weight(id events.DirectoryID) uint64 {
	m := s.Measures[id]
	switch s.Placement.By {
	case events.BalanceSize:
		return sizeBase + min(m.Bytes, weightMax)
	case events.BalanceWrites:
		return rateBase + min(m.Rate, weightMax)
	case events.BalanceCount:
	}
	return 1
}

// weightMax keeps sums of weights far from overflow.
const weightMax = 1 << 50

// reweigh runs change, which alters the balancing criterion, and recomputes all loads.
func (s *State) reweigh(change func()) {
	for _, d := range s.Directories {
		s.addAllLoads(d, -1)
	}
	change()
	for _, d := range s.Directories {
		s.addAllLoads(d, 1)
	}
}

// applyMeasure records a copy's measurement, and updates the loads.
func (s *State) applyMeasure(f *events.DirectoryMeasured) {
	d := s.Directories[f.Directory]
	if d != nil {
		s.addAllLoads(d, -1)
	}
	if s.NodeMeasures[f.Directory] == nil {
		s.NodeMeasures[f.Directory] = map[string]Measure{}
	}
	m := Measure{
		Node: f.Node, Bytes: f.Bytes, Rate: f.Rate, Complete: f.Complete, PrimaryUnreachable: f.Unheard,
		Applied: f.Applied, Quarantined: f.Aside, History: f.History,
	}
	s.NodeMeasures[f.Directory][f.Node] = m
	if !f.Copy {
		s.Measures[f.Directory] = m
	}
	if d != nil {
		s.addAllLoads(d, 1)
	}
}
