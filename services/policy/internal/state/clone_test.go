package state

import (
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

func TestACloneIsBuiltOnlyAtTheNodeOfItsSource(t *testing.T) {
	source := &events.Source{Directory: "s", Name: "p/s", Position: events.At(1, 7), Node: "b"}
	s := newScript(t)
	s.fold(up("a", "1")...)
	s.fold(&events.DirectoryCreated{Directory: "d", Pool: "p", Path: "/d", ClonedFrom: source})
	s.step("no node")
	if d := s.state.Describe("d", s.now); !strings.Contains(d.Reason, "p/s at node b") {
		t.Errorf("stalled for %q", d.Reason)
	}
	acquireAt := func(node string) events.Fact {
		t.Helper()
		f := s.step("acquire").(*events.AcquireRequested)
		if f.Node != node || f.ClonedFrom != source {
			t.Fatalf("acquire %+v", f)
		}
		return f
	}
	s.fold(up("b", "1")...)
	s.step("map")
	for range moveAfter + 1 {
		s.acknowledge(acquireAt("b"), fault.NotReady)
		s.now += events.Instant(retryMax)
	}
	s.fold(down("b", "1")...)
	s.step("no node")
	s.fold(up("b", "2")...)
	s.acknowledge(acquireAt("b"), "")

	s.fold(down("b", "2")...) // now it is a directory like any other
	s.step("fence")
	s.step("map")
	s.acknowledge(acquireAt("a"), fault.Corrupt)
	if f := newView(s.state, "d", s.now, "").owner.release(Occupant{}, events.Master); f.ClonedFrom != source {
		t.Errorf("release %+v", f)
	}
}

func TestADrillNeedsAJournalServiceBesideTheReplica(t *testing.T) {
	s := held(t, tracked())
	s.fold(up("b", "1")...)
	at := api.Reached{Position: events.At(1, 7), Time: 5}
	want := events.Source{Directory: "d", Name: "p/d", Position: at.Position, Time: 5, Node: "a", Drill: true}
	if got, err := s.state.CloneSource("d", at); err != nil || *got != want {
		t.Errorf("%+v, %v", got, err)
	}
	s.fold(&events.InstanceRemoved{Node: "a", Service: events.ServiceJournal, Incarnation: "1"})
	if _, err := s.state.CloneSource("d", at); fault.CodeOf(err) != fault.NotReady || !strings.Contains(err.Error(), "node a, where no journal service runs") {
		t.Error(err)
	}
}
