package notifier

import (
	"slices"

	"tidemark/events"
)

// Key identifies an instance: one service of one node.
type Key struct{ Node, Service string }

// Instance is the log's record of one service of a node.
type Instance struct {
	Incarnation string // the latest one added
	Alive       bool
	Since       events.Instant
	Lease       uint64 // see [events.InstanceAdded]
	Level       events.Level
	// Silent is when the instance was presumed dead for lack of heartbeats. It is zero if the instance is alive or has
	// left.
	Silent events.Instant
	// Former lists the incarnations that left, went silent or were replaced, oldest first. None of them may return,
	// because its seats may have been reassigned.
	Former []string
}

const (
	formerMax    = events.FormerIncarnations
	instancesMax = 4096 // instances whose heartbeats are tracked
)

// Request is an unacknowledged acquire or release.
type Request struct {
	Sequence   uint64
	Assignment events.Assignment
	Fact       events.Fact // *events.AcquireRequested or *events.ReleaseRequested
}

// State is the fold of the streams INSTANCES and NOTIFICATIONS. Its two halves are independent, so the interleaving of
// the streams does not matter.
type State struct {
	Instances map[Key]Instance
	// Waiting has the unacknowledged requests of each seat, in log order. Seats without any are omitted.
	Waiting map[events.SeatID][]Request
}

// NewState returns the state of empty streams.
func NewState() *State {
	return &State{Instances: map[Key]Instance{}, Waiting: map[events.SeatID][]Request{}}
}

// Evolve applies one fact. Facts that are invalid in the current state change nothing.
func (s *State) Evolve(seq uint64, fact events.Fact) {
	switch f := fact.(type) {
	case *events.InstanceAdded:
		s.applyAdded(f)
	case *events.InstanceRemoved:
		s.applyRemoved(f)
	case *events.AcquireRequested:
		s.applyRequest(Request{Sequence: seq, Assignment: f.Assignment, Fact: f})
	case *events.ReleaseRequested:
		s.applyRequest(Request{Sequence: seq, Assignment: f.Assignment, Fact: f})
	case *events.AcquireAcknowledged:
		s.applyAck(f.Assignment)
	case *events.ReleaseAcknowledged:
		s.applyAck(f.Assignment)
	case *events.StreamSnapshot:
		s.restore(f)
	}
}

// restore rebuilds a part of the state from a snapshot of a stream: the instances from a snapshot of INSTANCES, or the
// waiting requests from a snapshot of NOTIFICATIONS.
func (s *State) restore(snapshot *events.StreamSnapshot) {
	empty := NewState()
	if snapshot.Stream == events.StreamInstances {
		s.Instances = empty.Instances
	} else {
		s.Waiting = empty.Waiting
	}
	for seq, fact := range events.Expand(0, snapshot) {
		s.Evolve(seq, fact)
	}
}

// applyAdded records that an incarnation (one run) of a node's service is alive. If another incarnation of that service
// was alive, it has been replaced and can never return.
func (s *State) applyAdded(f *events.InstanceAdded) {
	k := Key{f.Node, f.Service}
	i := s.Instances[k]
	if i.Alive && i.Incarnation != f.Incarnation {
		i.addFormer(i.Incarnation)
	}
	i.Incarnation = f.Incarnation
	i.Alive = true
	i.Since = f.At
	i.Silent = 0
	i.Lease = f.Lease
	i.Level = f.Level
	s.Instances[k] = i
}

// applyRemoved records that an incarnation (one run) of a node's service has left or gone silent. It ignores a fact
// about any incarnation other than the live one.
func (s *State) applyRemoved(f *events.InstanceRemoved) {
	k := Key{f.Node, f.Service}
	i, known := s.Instances[k]
	if known && i.Incarnation == f.Incarnation && i.Alive {
		i.Alive = false
		if f.Reason == reasonSilent {
			i.Silent = f.At
		}
		i.addFormer(f.Incarnation)
		s.Instances[k] = i
	}
}

// addFormer remembers that an incarnation is gone.
func (i *Instance) addFormer(incarnation string) {
	i.Former = append(slices.Clone(i.Former), incarnation)
	if extra := len(i.Former) - formerMax; extra > 0 {
		i.Former = i.Former[extra:]
	}
}

// isFormer reports whether an incarnation is a former one, which cannot return.
func (i Instance) isFormer(incarnation string) bool { return slices.Contains(i.Former, incarnation) }

// applyRequest queues an acquire or release request for its seat, unless the same operation is queued already.
func (s *State) applyRequest(r Request) {
	seat := r.Assignment.Seat()
	for _, w := range s.Waiting[seat] {
		if w.Assignment.Operation == r.Assignment.Operation {
			return
		}
	}
	s.Waiting[seat] = append(s.Waiting[seat], r)
}

// applyAck removes the acknowledged request from its seat's queue. It does nothing unless a queued request has exactly
// the assignment a.
func (s *State) applyAck(a events.Assignment) {
	waiting := s.Waiting[a.Seat()]
	for i, w := range waiting {
		if w.Assignment != a {
			continue
		}
		rest := append(append([]Request(nil), waiting[:i]...), waiting[i+1:]...)
		if len(rest) == 0 {
			delete(s.Waiting, a.Seat())
		} else {
			s.Waiting[a.Seat()] = rest
		}
		return
	}
}

// Next returns the oldest unacknowledged request of a seat.
func (s *State) Next(seat events.SeatID) (Request, bool) {
	if waiting := s.Waiting[seat]; len(waiting) > 0 {
		return waiting[0], true
	}
	return Request{}, false
}

// IsWaiting reports whether an operation is still unacknowledged.
func (s *State) IsWaiting(a events.Assignment) bool {
	return slices.ContainsFunc(s.Waiting[a.Seat()], func(w Request) bool { return w.Assignment == a })
}

// Alive reports whether an assignment's incarnation is alive.
func (s *State) Alive(a events.Assignment) bool {
	i := s.Instances[Key{a.Node, a.Service()}]
	return i.Alive && i.Incarnation == a.Incarnation
}
