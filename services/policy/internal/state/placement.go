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

// Rebalance returns the replicas that should move to another node now to balance the load, beginning with the replica
// that has been at its node longest. wake is the time at which a further replica will have been at its node long enough
// to move, or zero if none is waiting for that. Rebalance only names candidates: [Decide] makes each actual move.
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

// mayMove reports whether balancing may move a directory to another node. The directory must be a complete, unpaused
// replica that its host has acquired, and whose primary is reachable.
//
// A primary never moves, because its data is at its node. A replica with standbys stays, because it could displace one
// of them. A replica that retains its past in a vault stays too, because the retained points would be left to expire at
// the old node.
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

// throttleEnd returns the time at which the directory will have been at its node for the throttle, the minimum time
// before balancing may move it. Zero means that it need not wait. That is also the result if its arrival is dated more
// than one throttle in the future, because the clock must have been set back.
func (v *view) throttleEnd() events.Instant {
	if v.s.Placement.Throttle <= 0 || v.owner.At > v.now+events.Instant(v.s.Placement.Throttle) {
		return 0
	}
	return v.owner.At + events.Instant(v.s.Placement.Throttle)
}

// isBetterElsewhere reports whether a replica should move from its live node to another node. It should if the move
// improves the balance, or if it mirrors a directory of this site and shares a node with that directory.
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

// Plan returns a scratch copy of the state, for deciding on several directories before any of the resulting facts is
// published. The copy has its own record of the nodes' loads, which [State.Anticipate] updates, so that later decisions
// see the load of earlier ones. All other data is shared with s and must not be modified.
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

// Anticipate changes the nodes' loads as if a fact that assigns or gives up a seat had been published. s must be a
// scratch copy from [State.Plan]. The seats themselves do not change, so the copy can take at most one fact for each
// directory.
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
		// seatCount already leaves out a seat that is being replaced, so such a seat must not be subtracted again.
		if !d.Mapping.isBeingReplaced(f.Node) {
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

// changeShare applies change to the record of the load of one service at one node, and creates that record if
// necessary. The record is dropped if the service is not alive and has no load afterwards.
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

// least returns the load record of the least loaded live node that is not in except, or the zero value if there is
// none. Ties go to the node with fewer directories, then to the node with fewer directories of the pool concerned,
// which ofPool counts, and then to the first name.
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

// leastLoaded returns the load record of the best live node, other than except, to host the directory in a service. It
// returns the zero value if there is no such node.
//
// A replica of another directory of this site (its original) avoids the original's node. That node is chosen only if no
// other is available, and then only for a replica that has no node yet or is already there. Without the second
// condition, a mere restart of the replica's node would start a second copy on the original's disk, and could fill that
// disk.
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

// shouldMove reports whether moving a directory of the given weight between two nodes improves the balance enough. When
// balancing by count, the source must have more than its even share of directories, and two more than the destination.
//
// When balancing by size or write rate, the source must still be heavier than the destination after the move, by a
// margin. The margin covers the drift of weights between two measurements. Each move then makes the loads more even (it
// lowers the sum of their squares), so nothing moves back.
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

// overfull reports whether a node with the given number of directories has more than an even spread allows. With m
// directories on n live nodes, an even spread gives each node m/n directories, and gives m mod n nodes one extra. A
// node with one extra directory is overfull only if too many nodes have at least as many.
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

// moveCandidates returns the replicas that balancing should consider, beginning with the replica that has been at its
// node longest. p has the nodes' loads. The candidates are the replicas at nodes with more than the mean load, and the
// replicas that mirror a directory of this site and share a node with that directory.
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

// addLoad adds a seat of d to its node's load if sign is 1, and subtracts the seat if sign is -1. It updates the node's
// weight, its number of directories, and its count for d's pool. If the seat is to replace the copy at another node, it
// also updates that node's count of seats that are being replaced. A seat that is vacant has no load.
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

// applyMeasure records a node's report on the size, write rate and progress of its copy. The owner's report also sets
// the directory's weight for balancing, so the directory is subtracted from its nodes' loads first, and added again
// afterwards.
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
		Applied: f.Applied, Quarantined: f.Aside, History: f.History, Ending: f.Ending,
	}
	s.NodeMeasures[f.Directory][f.Node] = m
	if !f.Copy {
		s.Measures[f.Directory] = m
	}
	if d != nil {
		s.addAllLoads(d, 1)
	}
}
