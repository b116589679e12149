package state

import (
	"maps"
	"slices"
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
			if wake == 0 || until < wake {
				wake = until
			}
			continue
		}
		move = append(move, d.ID)
		plan.Anticipate(v.rebalance())
	}
	return move, wake
}

// mayMove reports whether balancing may move a directory. It must be a settled, complete, unpaused replica whose
// primary is reachable. A master stays with its data. An owner with copies stays too, because it could displace one of
// them.
func (v *view) mayMove() bool {
	return v.owner.Role == events.Slave && v.d.Intent.Role == events.Slave && !v.d.Removing && !v.d.Settings.Paused &&
		v.owner.settled() && !v.isSyncing() && !v.primaryUnreachable() && !v.d.Mapping.hasCopies()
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

func (v *view) isBetterElsewhere() bool {
	p := v.s.Spreads[events.ServiceReplayer]
	from, to := p.share(v.d.Mapping.Owner.Node), v.leastLoaded(events.ServiceReplayer, v.d.Mapping.Owner.Node)
	return from.Alive && to.Node != "" && (v.sharesNodeWithOriginal() || p.shouldMove(from, to, v.s.weight(v.d.ID), v.s.Placement.By))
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
	plan.Pooled, plan.Replaced = maps.Clone(s.Pooled), maps.Clone(s.Replaced)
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
		s.addLoad(d, d.Mapping.copyAt(f.Node), -1) // a copy's seat at that node is vacated
		s.moveLoad(d, d.Mapping.Owner, d.Mapping.Owner.remapped(f))
		if left, ok := d.Mapping.formerOwnerSeat(f); ok {
			s.addLoad(d, left, 1)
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
