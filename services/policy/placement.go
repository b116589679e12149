package policy

import (
	"maps"
	"slices"
	"time"

	"tidemark/events"
)

// DefaultThrottle is how long a replica stays at a node before it may be moved to another
// for the sake of balance.
const DefaultThrottle = 300 * time.Second

// Rebalance returns the replicas that are to move now, those first that have been longest
// where they are, and when the next one may; zero is never, unless something happens. What
// moves is decided by the row "rebalance" of the table, one after the other.
func (s *State) Rebalance(now events.Instant) (move []events.DirectoryID, wake events.Instant) {
	candidates := s.candidates(s.Spreads[events.ServiceReplayer])
	if len(candidates) == 0 {
		return nil, 0
	}
	plan := s.plan()
	for _, d := range candidates {
		v := newView(plan, d.ID, now, "")
		if !v.mayMove() || !v.placer.isBetterElsewhere() {
			continue
		}
		if until := v.movable(); until > now {
			if wake == 0 || until < wake {
				wake = until
			}
			continue
		}
		move = append(move, d.ID)
		plan.anticipate(v.rebalance())
	}
	return move, wake
}

// mayMove reports whether a directory is one that balance may move: a replica that is held
// and complete, not paused, and whose primary is heard. A master stays with its data, and what is in motion is left alone.
// So is an owner with copies: it could take the place of one.
func (v *view) mayMove() bool {
	return v.owner.Role == events.Slave && v.d.Intent.Role == events.Slave && !v.d.Removing && !v.d.Settings.Paused &&
		v.owner.settled() && !v.placer.incomplete() && !v.unheard() && !v.d.Mapping.hasCopies()
}

// incomplete reports whether the replica was said to be in its first sync or a resync: moved
// now, it would begin again.
func (v *placer) incomplete() bool {
	m, known := v.s.Measures[v.d.ID]
	return known && m.Node == v.d.Mapping.Owner.Node && !m.Complete
}

// movable is when the throttle of the directory ends. One that seems to begin only in a
// throttle's time does not count: the clock was put back.
func (v *view) movable() events.Instant {
	if v.s.Placement.Throttle <= 0 || v.owner.At > v.now+events.Instant(v.s.Placement.Throttle) {
		return 0
	}
	return v.owner.At + events.Instant(v.s.Placement.Throttle)
}

func (v *placer) isBetterElsewhere() bool {
	p := v.s.Spreads[events.ServiceReplayer]
	from, to := p.share(v.d.Mapping.Owner.Node), v.least(events.ServiceReplayer, v.d.Mapping.Owner.Node)
	return from.Alive && to.Node != "" && (v.besideOriginal() || p.better(from, to, v.s.weight(v.d.ID), v.s.Placement.By))
}

// mustMove is the condition of the row "rebalance".
func (v *view) mustMove() bool {
	return v.mayMove() && v.movable() <= v.now && v.placer.isBetterElsewhere()
}

// rebalance maps a replica to the node that has the least. Whoever holds it lets go of it
// then, quiesced, before the other node is asked to acquire it.
func (v *view) rebalance() events.Fact {
	return v.owner.mapTo(v.placer.pick(events.Slave, v.owner.Node), events.Slave)
}

// placer finds nodes for a directory by what they have.
type placer struct {
	s *State
	d *Directory
}

// pick returns the live node with the least, "" if there is none.
func (v *placer) pick(role events.Role, except string) string {
	return v.least(events.ServiceOf(role), except).Node
}

// plan returns a state to decide several directories by, one after the other, before any of
// it is in the log: what one decision maps, the next one sees as mapped. Everything else is
// shared with s and not to be changed.
func (s *State) plan() *State {
	plan := *s
	plan.Pooled, plan.Replaced = maps.Clone(s.Pooled), maps.Clone(s.Replaced)
	plan.Spreads = make(map[string]Spread, len(s.Spreads))
	for service, p := range s.Spreads {
		plan.Spreads[service] = slices.Clone(p)
	}
	return &plan
}

// anticipate notes a decision in a plan. Of a directory nothing but one decision is planned.
func (s *State) anticipate(fact events.Fact) {
	id, _ := directoryOf(fact)
	d := s.Directories[id]
	if d == nil {
		return
	}
	switch f := fact.(type) {
	case *events.DirectoryMapped:
		s.load(d, d.Mapping.copyAt(f.Node), -1) // it gives way, if there is one
		s.moveLoad(d, d.Mapping.Owner, d.Mapping.Owner.remapped(f))
		if left, ok := d.Mapping.leftBy(f); ok {
			s.load(d, left, 1)
		}
	case *events.CopyMapped:
		before := d.Mapping.copyAt(f.Node)
		s.moveLoad(d, before, before.remapped((*events.DirectoryMapped)(f)))
	case *events.CopyUnmapped:
		if !d.Mapping.replaces(f.Node) { // else it is not counted any more
			s.load(d, d.Mapping.copyAt(f.Node), -1)
		}
	}
}

// placementOf reads a configuration; what it does not know is counted.
func placementOf(f *events.PlacementConfigured) Placement {
	p := Placement{f.Throttle, f.By}
	if p.By != events.BalanceSize && p.By != events.BalanceWrites {
		p.By = events.BalanceCount
	}
	return p
}
