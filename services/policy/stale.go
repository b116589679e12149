package policy

import (
	"slices"

	"tidemark/events"
)

// markStale marks the directories whose decision a fact may have changed.
func (s *steering) touch(state *State, fact events.Fact) {
	id, about := directoryOf(fact)
	switch fact.(type) {
	case *events.InstanceAdded, *events.InstanceRemoved, *events.DirectoryMapped, *events.DirectoryForgotten,
		*events.CopyMapped, *events.CopyUnmapped,
		*events.AcquireAcknowledged, *events.DirectoryMeasured, *events.PlacementConfigured:
		s.uneven = true
	}
	switch fact.(type) {
	case *events.InstanceAdded, *events.InstanceRemoved, *events.NodeRetired, *events.PlacementConfigured:
		for d := range state.Directories {
			s.stale[d] = true
		}
		for d := range state.Forgotten {
			s.stale[d] = true
		}
	default:
		if about {
			s.stale[id] = true
		}
	}
	s.wake()
}

func (s *steering) wake() {
	select {
	case s.work <- struct{}{}:
	default: // already signalled
	}
}

// due removes and returns the directories that need a decision, in a fixed order, and the time at which the next one
// does. It checks the balance only when nothing else is due.
func (s *steering) due(at events.Instant) (due []events.DirectoryID, next events.Instant) {
	s.ledger.read(func(state *State) { due, next = s.takeDue(state, at) })
	return due, next
}

func (s *steering) takeDue(state *State, at events.Instant) (due []events.DirectoryID, next events.Instant) {
	for id := range s.stale {
		due = append(due, id)
	}
	clear(s.stale)
	again := s.wasSetBack(at)
	s.uneven = s.uneven || again
	for id, wake := range s.wakes {
		switch {
		case wake <= at || again:
			due = append(due, id)
			delete(s.wakes, id)
		default:
			next = earlier(next, wake)
		}
	}
	if len(due) > 0 {
		slices.Sort(due)
		return slices.Compact(due), next
	}
	if s.uneven {
		s.uneven = false
		s.rebalance = earlier(s.rebalance, max(at, min(at, s.balanced)+events.Instant(balanceEvery)))
	}
	if s.rebalance > 0 && s.rebalance <= at {
		s.balanced = at
		due, s.rebalance = state.Rebalance(at)
	}
	return due, earlier(next, s.rebalance)
}

// wasSetBack reports whether the clock has been set back since the last call. All timed decisions are then due at once,
// or they would be late by the size of the step. The caller must hold the lock.
func (s *steering) wasSetBack(at events.Instant) bool {
	before := s.looked
	s.looked = at
	return at < before
}
