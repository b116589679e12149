package state

import (
	"testing"

	"tidemark/events"
)

func told(node string, m Measure) events.Fact {
	return &events.DirectoryMeasured{Directory: "d", Node: node, Bytes: m.Bytes, Complete: m.Complete, Unheard: m.PrimaryUnreachable}
}

// A node that joins gets no replica whose primary is not heard, and its surplus as soon as it is.
func TestReplicasStayWhileTheirPrimaryIsNotHeard(t *testing.T) {
	f := newFleet(t, "a")
	f.track("p", 0, 4)
	f.settle()
	measure := func(unheard bool) {
		for id := range f.state.Directories {
			f.publish(events.StreamPositions, &events.DirectoryMeasured{Directory: id, Node: "a", Complete: true, Unheard: unheard, At: f.now})
		}
	}
	measure(true)
	f.join("b")
	f.pass(2 * DefaultThrottle)
	if f.moves != 0 {
		t.Errorf("%d moved", f.moves)
	}
	measure(false)
	f.settle()
	if f.moves != 2 {
		t.Errorf("%d moved when their primary was heard", f.moves)
	}
	f.refold()
}

// What becomes of a replica whose node is gone: only where its primary is not heard, and its copy is
// the only one, it waits for the node, and not for ever.
func TestReplicaOfANodeThatIsGone(t *testing.T) {
	alone := Measure{Complete: true, PrimaryUnreachable: true}
	for _, c := range []struct {
		name  string
		facts []events.Fact
		away  events.Instant // since when
		row   string
	}{
		{"its primary is not heard", []events.Fact{told("a", alone)}, 0, "await its node"},
		{"for long", []events.Fact{told("a", alone)}, events.Instant(replicaNodeGrace), "map"},
		{"by a clock that was put back", []events.Fact{told("a", alone)}, -2 * events.Instant(replicaNodeGrace), "map"},
		{"its primary is heard", []events.Fact{told("a", Measure{Complete: true})}, 0, "map"},
		{"it has no copy yet", []events.Fact{told("a", Measure{PrimaryUnreachable: true})}, 0, "map"},
		{"nothing was told", nil, 0, "map"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := held(t, tracked())
			s.now = 4 * events.Instant(replicaNodeGrace)
			s.fold(c.facts...)
			s.fold(up("b", "1")...)
			for _, f := range down("a", "1") {
				f.(*events.InstanceRemoved).At = s.now - c.away
				s.fold(f)
			}
			s.step("fence")
			wake := Decide(s.state, "d", s.now, "").Wake
			if f, moved := s.step(c.row).(*events.DirectoryMapped); moved && f.Node != "b" {
				t.Errorf("mapped %+v", f)
			} else if !moved && wake != s.now+events.Instant(replicaNodeGrace) {
				t.Errorf("it is looked at again at %d, %d after now", wake, wake-s.now)
			}
			if c.row == "map" {
				return
			}
			s.fold(up("a", "2")...)
			if f := s.step("map again").(*events.DirectoryMapped); f.Node != "a" {
				t.Errorf("mapped %+v", f)
			}
			s.step("acquire")
		})
	}
}

// A replica goes to a node that kept a copy of it, and returns to one from a node that has nothing,
// while its primary is not heard.
func TestReplicaReturnsToACompleteCopy(t *testing.T) {
	for _, c := range []struct {
		name string
		b    Measure
		row  string
	}{
		{"nothing is there", Measure{PrimaryUnreachable: true}, "return to a complete copy"},
		{"a part is there", Measure{PrimaryUnreachable: true, Bytes: 1}, "held"},
		{"all is there", Measure{PrimaryUnreachable: true, Complete: true}, "held"},
		{"it is on its way", Measure{}, "held"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := movedToB(t)
			s.fold(told("b", c.b))
			if f, returns := s.step(c.row).(*events.DirectoryMapped); returns {
				if f.Node != "a" || f.Role != events.Slave {
					t.Errorf("mapped %+v", f)
				}
				s.acknowledge(s.step("superseded holder"), "")
				s.acknowledge(s.step("acquire"), "")
				s.step("held")
			}
		})
	}
	s := movedToB(t)
	s.fold(told("b", Measure{Complete: true, PrimaryUnreachable: true}))
	s.fold(up("A", "1")...) // has nothing, and would be first
	s.fold(down("b", "1")...)
	s.step("fence")
	if f := s.step("map").(*events.DirectoryMapped); f.Node != "a" {
		t.Errorf("mapped %+v", f)
	}
}

func TestPrimaryWaitsForASilentNodeOfACluster(t *testing.T) {
	const cluster = events.FailureTimeout(events.FailureTimeoutDefault)
	for _, c := range []struct {
		timeout events.FailureTimeout
		reason  string
		away    events.Instant
		row     string
	}{
		{cluster, events.ReasonSilent, 0, "await its node"},
		{cluster, events.ReasonSilent, events.Instant(primaryNodeGrace), "map"},
		{cluster, "left", 0, "map"},
		{0, events.ReasonSilent, 0, "map"},
	} {
		s := held(t, created())
		s.now = 4 * events.Instant(primaryNodeGrace)
		s.state.Traits[Key{"a", events.ServiceJournal}] = events.Traits{FailureTimeout: c.timeout}
		s.fold(up("b", "1")...)
		s.fold(&events.InstanceRemoved{Node: "a", Service: events.ServiceJournal, Incarnation: "1", Reason: c.reason, At: s.now - c.away})
		s.step("fence")
		d := newView(s.state, "d", s.now, "o").decide()
		if d.Rule != c.row || d.Fact == nil && d.Wake != s.now+events.Instant(primaryNodeGrace) {
			t.Errorf("%+v: decided %+v", c, d)
		}
	}
}
