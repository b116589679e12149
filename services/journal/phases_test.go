package journal

import (
	"testing"
	"time"

	"tidemark/events"
)

// story plays flushes and confirmations against a clock of its own.
type story struct {
	*testing.T
	debts    debts
	now      time.Time
	answered events.Position // the last flush that was
}

func (s *story) answer(due []debt) {
	for _, o := range due {
		if o.done != nil {
			o.done(nil)
		}
	}
}

func (s *story) set(w events.WhenAway, logged events.Position) {
	s.answer(s.debts.set(w, logged, s.now))
}

func (s *story) confirm(p events.Position) { s.answer(s.debts.confirm(p, s.now)) }

func (s *story) flush(p events.Position) {
	if o := (debt{p, s.now, func(error) { s.answered = p }}); !s.debts.owe(o) {
		o.done(nil)
	}
}

// pass lets time go by, and settles only when the debts have asked for it.
func (s *story) pass(d time.Duration) {
	end := s.now.Add(d)
	for next := s.debts.next(); !next.IsZero() && !next.After(end); next = s.debts.next() {
		s.now = next
		if s.answer(s.debts.settle(next)); s.debts.next().Equal(next) {
			s.Fatal("it asks for the same moment again")
		}
	}
	s.now = end
}

func (s *story) is(p phase, answered events.Position) {
	s.Helper()
	if s.debts.phase != p || s.answered != answered {
		s.Fatalf("phase %d with %d answered, want %d with %d", s.debts.phase, s.answered, p, answered)
	}
	if p == level && s.answered > s.debts.confirmed {
		s.Fatalf("synchronous with %d answered and %d confirmed", s.answered, s.debts.confirmed)
	}
}

func TestDebts(t *testing.T) {
	const awayAfter = 4 * time.Second // the default of the service
	tell := func(name string, w events.WhenAway, f func(*story)) {
		t.Run(name, func(t *testing.T) {
			s := &story{T: t, debts: debts{awayAfter: awayAfter}, now: time.Unix(1e9, 0)}
			s.set(w, 1)
			s.is(starting, 0)
			f(s)
		})
	}
	tell("flushes wait until they are confirmed", events.AwayWait, func(s *story) {
		s.confirm(1)
		s.flush(2)
		s.flush(3)
		s.confirm(2)
		s.is(level, 2)
		s.pass(time.Hour)
		s.is(waiting, 2)
		s.confirm(3)
		s.is(level, 3)
	})
	tell("a change of the setting releases them", events.AwayWait, func(s *story) {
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
	tell("it recovers under flushes that never pause", events.AwayDegrade, func(s *story) {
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
		s.is(level, 5)
	})
	tell("a relapse lasts", events.AwayDegrade, func(s *story) {
		s.confirm(1)
		for i, lasts := range []time.Duration{0, awayAfter, 2 * awayAfter} {
			p := events.Position(i + 2)
			s.flush(p)
			s.pass(awayAfter)
			s.is(degraded, p)
			if s.confirm(p); lasts > 0 {
				s.pass(lasts - 1)
				s.is(degraded, p)
				s.pass(1)
			}
			s.is(level, p)
		}
	})
	tell("the next owner does not wait again", events.AwayDegrade, func(s *story) {
		since := s.now.Add(-time.Hour)
		s.flush(2)
		s.answer(s.debts.recall(degraded, since, s.now))
		s.confirm(1)
		if s.debts.phase.shown() != "degraded" || s.answered != 2 || !s.debts.since.Equal(since) {
			s.Fatalf("%+v", s.debts)
		}
		s.confirm(2)
		s.is(level, 2)
	})
}
