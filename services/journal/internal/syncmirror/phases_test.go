package syncmirror

import (
	"testing"
	"time"

	"tidemark/events"
)

// story plays flushes and confirmations against a clock of its own.
type story struct {
	*testing.T
	state    syncState
	now      time.Time
	answered events.Position // the last flush that was
}

func (s *story) answer(due []pendingFlush) {
	for _, o := range due {
		if o.done != nil {
			o.done(nil)
		}
	}
}

func (s *story) set(w events.WhenAway, logged events.Position) {
	s.answer(s.state.set(w, logged, s.now))
}

func (s *story) confirm(p events.Position) { s.answer(s.state.confirm(p, s.now)) }

func (s *story) flush(p events.Position) {
	if o := (pendingFlush{p, s.now, func(error) { s.answered = p }}); !s.state.add(o) {
		o.done(nil)
	}
}

// pass lets time go by, and advances the state only at its deadlines.
func (s *story) pass(d time.Duration) {
	end := s.now.Add(d)
	for next := s.state.nextDeadline(); !next.IsZero() && !next.After(end); next = s.state.nextDeadline() {
		s.now = next
		if s.answer(s.state.advance(next)); s.state.nextDeadline().Equal(next) {
			s.Fatal("it asks for the same moment again")
		}
	}
	s.now = end
}

func (s *story) is(p phase, answered events.Position) {
	s.Helper()
	if s.state.phase != p || s.answered != answered {
		s.Fatalf("phase %d with %d answered, want %d with %d", s.state.phase, s.answered, p, answered)
	}
	if p == inSync && s.answered > s.state.confirmed {
		s.Fatalf("synchronous with %d answered and %d confirmed", s.answered, s.state.confirmed)
	}
}

func TestPhases(t *testing.T) {
	const awayAfter = 4 * time.Second // the default of the service
	progress := func(name string, w events.WhenAway, f func(*story)) {
		t.Run(name, func(t *testing.T) {
			s := &story{T: t, state: syncState{awayTimeout: awayAfter}, now: time.Unix(1e9, 0)}
			s.set(w, 1)
			s.is(starting, 0)
			f(s)
		})
	}
	progress("flushes wait until they are confirmed", events.AwayWait, func(s *story) {
		s.confirm(1)
		s.flush(2)
		s.flush(3)
		s.confirm(2)
		s.is(inSync, 2)
		s.pass(time.Hour)
		s.is(waiting, 2)
		s.confirm(3)
		s.is(inSync, 3)
	})
	progress("a change of the setting releases them", events.AwayWait, func(s *story) {
		s.flush(2)
		s.pass(awayAfter)
		s.set(events.AwayDegrade, 2)
		s.is(degraded, 2)
		s.set(events.AwayWait, 2)
		s.flush(3)
		s.is(waiting, 2)
		s.set("", 3)
		s.is(asynchronous, 3)
	})
	progress("it recovers under flushes that never pause", events.AwayDegrade, func(s *story) {
		s.flush(2)
		s.pass(awayAfter)
		s.flush(3)
		s.pass(time.Minute)
		s.confirm(2) // late
		s.flush(4)
		s.flush(5)
		s.is(degraded, 5)
		s.confirm(4) // in time
		s.flush(6)
		s.is(rejoining, 5)
		s.confirm(5)
		s.is(inSync, 5)
	})
	progress("a relapse lasts", events.AwayDegrade, func(s *story) {
		s.confirm(1)
		for i, active := range []time.Duration{0, awayAfter, 2 * awayAfter} {
			p := events.Position(i + 2)
			s.flush(p)
			s.pass(awayAfter)
			s.is(degraded, p)
			if s.confirm(p); active > 0 {
				s.pass(active - 1)
				s.is(degraded, p)
				s.pass(1)
			}
			s.is(inSync, p)
		}
	})
	progress("the next owner does not wait again", events.AwayDegrade, func(s *story) {
		since := s.now.Add(-time.Hour)
		s.flush(2)
		s.answer(s.state.restore(degraded, since, s.now))
		s.confirm(1)
		if s.state.phase.shown() != "degraded" || s.answered != 2 || !s.state.since.Equal(since) {
			s.Fatalf("%+v", s.state)
		}
		s.confirm(2)
		s.is(inSync, 2)
	})
}

func TestFailOverDegradesUntilAReplicaReturns(t *testing.T) {
	s := &story{T: t, state: syncState{awayTimeout: time.Second}, now: time.Unix(1, 0)}
	s.set(events.AwayWait, 1)
	s.answer(s.state.failOver(s.now, s.now))
	s.set(events.AwayWait, 1)
	s.flush(2)
	s.is(degraded, 2)
	s.confirm(2)
	s.flush(3)
	s.pass(time.Minute)
	s.is(waiting, 2)
}
