package policy

import (
	"slices"

	"tidemark/events"
	"tidemark/services/policy/internal/state"
)

// markStale marks the directories whose decision a fact may have changed.
func (s *controller) markStale(st *state.State, fact events.Fact) {
	id, about := state.DirectoryOf(fact)
	switch fact.(type) {
	case *events.InstanceAdded, *events.InstanceRemoved, *events.DirectoryMapped, *events.DirectoryForgotten,
		*events.CopyMapped, *events.CopyUnmapped,
		*events.AcquireAcknowledged, *events.DirectoryMeasured, *events.PlacementConfigured:
		s.uneven = true
	}
	switch fact.(type) {
	case *events.InstanceAdded, *events.InstanceRemoved, *events.NodeRetired, *events.PlacementConfigured:
		for d := range st.Directories {
			s.stale[d] = true
		}
		for d := range st.Forgotten {
			s.stale[d] = true
		}
	default:
		if about {
			s.stale[id] = true
		}
	}
	s.wake()
}

func (s *controller) wake() {
	select {
	case s.work <- struct{}{}:
	default: // already signalled
	}
}

// due removes and returns the directories that need a decision, in a fixed order, and the time at which the next one
// does. It checks the balance only when nothing else is due.
func (s *controller) due(at events.Instant) (due []events.DirectoryID, next events.Instant) {
	s.stateLog.View(func(st *state.State) { due, next = s.takeDue(st, at) })
	return due, next
}

func (s *controller) takeDue(st *state.State, at events.Instant) (due []events.DirectoryID, next events.Instant) {
	for id := range s.stale {
		due = append(due, id)
	}
	clear(s.stale)
	setBack := s.wasSetBack(at)
	s.uneven = s.uneven || setBack
	for id, wake := range s.wakes {
		switch {
		case wake <= at || setBack:
			due = append(due, id)
			delete(s.wakes, id)
		default:
			next = state.Earlier(next, wake)
		}
	}
	if len(due) > 0 {
		slices.Sort(due)
		return slices.Compact(due), next
	}
	if s.uneven {
		s.uneven = false
		s.rebalance = state.Earlier(s.rebalance, max(at, min(at, s.balanced)+events.Instant(balanceInterval)))
	}
	if s.rebalance > 0 && s.rebalance <= at {
		s.balanced = at
		due, s.rebalance = st.Rebalance(at)
	}
	return due, state.Earlier(next, s.rebalance)
}

// wasSetBack reports whether the clock has been set back since the last call. All timed decisions are then due at once,
// or they would be late by the size of the step. The caller must hold the lock.
func (s *controller) wasSetBack(at events.Instant) bool {
	before := s.lastPoll
	s.lastPoll = at
	return at < before
}
