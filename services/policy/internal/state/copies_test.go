package state

import (
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// A replica that is being filled is not moved: it would begin again.
func TestIncompleteCopiesStay(t *testing.T) {
	f := newFleet(t, "a")
	f.track("p", 0, 4)
	f.settle()
	measure := func(complete bool) {
		for id := range f.state.Directories {
			f.publish(events.StreamPositions, &events.DirectoryMeasured{Directory: id, Node: "a", Complete: complete, At: f.now})
		}
	}
	measure(false)
	f.join("b")
	f.pass(2 * DefaultThrottle)
	if f.moves != 0 {
		t.Errorf("%d moved", f.moves)
	}
	measure(true)
	f.settle()
	if f.moves != 2 {
		t.Errorf("%d moved when they were complete", f.moves)
	}
}

// A node retains its copy after a replica has moved away, and deletes it when the directory is removed: at once if it
// is alive, otherwise when it returns.
func TestCopiesAtFormerNodes(t *testing.T) {
	for _, dead := range []bool{false, true} {
		s := held(t, tracked())
		s.fold(up("b", "1")...)
		s.fold(&events.DirectoryMapped{Directory: "d", Pool: "p", Node: "b", Role: events.Slave, Epoch: 2})
		s.acknowledge(s.step("superseded host"), "")
		acquire := s.step("acquire").(*events.AcquireRequested)
		if acquire.Node != "b" || !acquire.Elsewhere {
			t.Errorf("acquire %+v", acquire)
		}
		s.acknowledge(acquire, "")
		s.step("held")
		if dead {
			s.fold(down("a", "1")...)
		}
		s.fold(removed())
		s.acknowledge(s.step("remove from host"), "")
		if dead {
			s.step("forget")
			s.step("forgotten")
			s.fold(up("a", "2")...)
		}
		release := s.step("remove other copy").(*events.ReleaseRequested)
		if release.Node != "a" || !release.Remove || release.Demote {
			t.Errorf("release %+v", release)
		}
		s.acknowledge(release, "")
		if !dead {
			s.step("forget")
		}
		s.step("forgotten")
	}
	// The acquire for the only node that ever had the directory reports no copy elsewhere.
	s := held(t, tracked())
	s.fold(up("a", "2")...)
	for {
		f := Decide(s.state, "d", s.now, "op").Fact
		if a, ok := f.(*events.AcquireRequested); ok {
			if a.Elsewhere {
				t.Errorf("acquire %+v", a)
			}
			return
		}
		s.fold(f)
	}
}

// A master whose node dies goes where a copy is, if one is anywhere; where it went to a node
// without one, and cannot be opened there, it goes back as soon as its node does.
func TestMasterGoesToACopy(t *testing.T) {
	s := held(t, created())
	s.fold(down("a", "1")...)
	s.fold(up("c", "1")...)
	s.step("fence")
	if f := s.step("map").(*events.DirectoryMapped); f.Node != "c" {
		t.Fatalf("mapped %+v", f)
	}
	s.fold(&events.AcquireAcknowledged{ // its journal begins too late
		Assignment: s.step("acquire").(*events.AcquireRequested).Assignment, Code: string(fault.Corrupt), At: s.now,
		Message: "too late; or `tidemark mirror promote --force p/d` goes on with the replica of site west",
	})
	if said := s.state.Describe("d", s.now).Error.String(); !strings.HasPrefix(said, "too late; the newest copy is at node a,") {
		t.Errorf("what fails at c says %q", said)
	}
	s.fold(up("a", "2")...)
	if f := s.step("return to the copy").(*events.DirectoryMapped); f.Node != "a" || f.Role != events.Master {
		t.Fatalf("mapped %+v", f)
	}
	release := s.step("stop a failed owner").(*events.ReleaseRequested) // c still tries to open it
	if release.Node != "c" || release.Role != events.Master || release.Remove || release.Demote {
		t.Fatalf("release %+v", release)
	}
	s.acknowledge(release, "")
	s.acknowledge(s.step("acquire"), "")
	s.step("held")
	// A replica was at b, and is promoted at a: when a dies, b has the next best copy.
	s = held(t, tracked())
	s.fold(up("b", "1")...)
	s.fold(&events.DirectoryMapped{Directory: "d", Pool: "p", Node: "b", Role: events.Slave, Epoch: 2})
	s.acknowledge(s.step("superseded host"), "")
	s.acknowledge(s.step("acquire"), "")
	s.fold(promote(false))
	s.acknowledge(s.step("release the old role"), "")
	s.step("map in the new role")
	s.acknowledge(s.step("acquire"), "")
	s.fold(up("A", "1")...) // has nothing, and would be first
	s.fold(down("b", "1")...)
	s.step("fence")
	if f := s.step("map").(*events.DirectoryMapped); f.Node != "a" {
		t.Fatalf("mapped %+v", f)
	}
}

func TestFailedOwnerIsStoppedBeforeARemoval(t *testing.T) {
	s := held(t, created())
	s.fold(down("a", "1")...)
	s.fold(up("c", "1")...)
	s.step("fence")
	s.step("map")
	s.acknowledge(s.step("acquire"), fault.Corrupt)
	s.fold(up("a", "2")...)
	s.step("return to the copy")
	s.fold(&events.DirectoryRemoved{Directory: "d"})
	s.acknowledge(s.step("stop a failed owner"), "")
	s.step("remove copy")
}

// A master whose node dies goes to a node that had it before. If that copy is too old, the master returns as soon as
// the node with the newest copy is alive.
func TestMasterReturnsToTheNewestCopy(t *testing.T) {
	s := held(t, tracked()) // at a
	s.fold(up("b", "1")...)
	s.fold(&events.DirectoryMapped{Directory: "d", Pool: "p", Node: "b", Role: events.Slave, Epoch: 2})
	s.acknowledge(s.step("superseded host"), "")
	s.acknowledge(s.step("acquire"), "")
	s.fold(promote(false))
	s.acknowledge(s.step("release the old role"), "")
	s.step("map in the new role")
	s.acknowledge(s.step("acquire"), "")
	s.fold(down("b", "1")...)
	s.step("fence")
	if f := s.step("map").(*events.DirectoryMapped); f.Node != "a" {
		t.Fatalf("mapped %+v", f)
	}
	s.acknowledge(s.step("acquire"), fault.Corrupt) // the journal begins too late for it
	s.now += events.Instant(retryMax)
	s.acknowledge(s.step("acquire"), fault.Corrupt)
	s.fold(up("b", "2")...)
	if f := s.step("return to the copy").(*events.DirectoryMapped); f.Node != "b" || f.Role != events.Master {
		t.Fatalf("mapped %+v", f)
	}
	stop := s.step("stop a failed owner").(*events.ReleaseRequested)
	s.fold(&events.ReleaseAcknowledged{Assignment: stop.Assignment, Code: string(fault.Corrupt), Message: "its last try failed", At: s.now})
	if said := s.state.Describe("d", s.now).Error.String(); said != "" {
		t.Errorf("a's error is shown for the directory: %q", said)
	}
	s.acknowledge(s.step("acquire"), fault.Corrupt)
	s.now += events.Instant(retryMax)
	s.acknowledge(s.step("acquire"), "") // it does not bounce
	s.step("held")
}

// movedToB is a replica that was complete at node a, and has just gone to node b.
func movedToB(t *testing.T) *script {
	s := held(t, tracked())
	s.fold(told("a", Measure{Complete: true}))
	s.fold(up("b", "1")...)
	s.fold(&events.DirectoryMapped{Directory: "d", Pool: "p", Node: "b", Role: events.Slave, Epoch: 2})
	s.acknowledge(s.step("superseded host"), "")
	s.acknowledge(s.step("acquire"), "")
	s.step("held")
	return s
}

// A site that loses its primary while a replica is on its way to another node still has a
// complete copy, at the node that it left: a forced promotion goes there. One that waits for
// consent does not: what it needs can still come.
func TestForcedPromotionGoesToACompleteCopy(t *testing.T) {
	for _, c := range []struct {
		name     string
		measured []events.Fact
		force    bool
		node     string
	}{
		{"in its first sync", []events.Fact{&events.DirectoryMeasured{Directory: "d", Node: "b"}}, true, "a"},
		{"not measured yet", nil, true, "a"},
		{"complete", []events.Fact{&events.DirectoryMeasured{Directory: "d", Node: "b", Complete: true}}, true, "b"},
		{"in order", []events.Fact{&events.DirectoryMeasured{Directory: "d", Node: "b"}}, false, "b"},
		{"the other is dead", append(down("a", "1"), &events.DirectoryMeasured{Directory: "d", Node: "b"}), true, "b"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := movedToB(t)
			s.fold(c.measured...)
			s.fold(promote(c.force))
			release := s.step("release the old role").(*events.ReleaseRequested)
			if release.Node != "b" {
				t.Errorf("release %+v", release)
			}
			s.acknowledge(release, "")
			if f := s.step("map in the new role").(*events.DirectoryMapped); f.Node != c.node || f.Role != events.Master {
				t.Errorf("mapped %+v", f)
			}
			if f := s.step("acquire").(*events.AcquireRequested); f.Node != c.node || f.Promote == "" {
				t.Errorf("acquire %+v", f)
			}
		})
	}
}

// If the node finds its copy incomplete, a forced promotion moves on to a complete one. If no live node has one, the
// promotion is refused at once, and the error names the node that has.
func TestForcedPromotionMeetsAnIncompleteCopy(t *testing.T) {
	for _, dead := range []bool{false, true} {
		s := held(t, tracked())
		s.fold(up("b", "1")...)
		s.fold(&events.DirectoryMapped{Directory: "d", Pool: "p", Node: "b", Role: events.Slave, Epoch: 2})
		s.acknowledge(s.step("superseded host"), "")
		s.acknowledge(s.step("acquire"), "")
		if dead {
			s.fold(down("a", "1")...)
		}
		s.fold(promote(true))
		s.acknowledge(s.step("release the old role"), "")
		if f := s.step("map in the new role").(*events.DirectoryMapped); f.Node != "b" {
			t.Fatalf("mapped %+v", f)
		}
		acquire := s.step("acquire")
		s.fold(&events.DirectoryMeasured{Directory: "d", Node: "a", Complete: true}, &events.DirectoryMeasured{Directory: "d", Node: "b"})
		s.acknowledge(acquire, fault.NotReady)
		if dead {
			if f := s.step("change of role refused").(*events.RoleChangeRefused); f.Role != events.Slave || !strings.Contains(f.Message, "at node a") {
				t.Errorf("refused %+v", f)
			}
			continue
		}
		if f := s.step("return to the copy").(*events.DirectoryMapped); f.Node != "a" || f.Role != events.Master {
			t.Fatalf("mapped %+v", f)
		}
		if f := s.step("acquire").(*events.AcquireRequested); f.Node != "a" || f.Promote != events.TagForced {
			t.Errorf("acquire %+v", f)
		}
	}
}

// Among copies at the same position, a forced promotion takes one without quarantined images. If that cannot be opened,
// it takes the most recently acquired one.
func TestForcedPromotionPrefersWholeImages(t *testing.T) {
	at := func(node string, applied events.Position, quarantined int) events.Fact {
		return &events.DirectoryMeasured{Directory: "d", Node: node, Complete: true, Applied: applied, Aside: quarantined}
	}
	for _, c := range []struct {
		name  string
		told  []events.Fact
		force bool
		node  string
	}{
		{"as much", []events.Fact{at("a", 7, 0), at("b", 7, 1)}, true, "a"},
		{"less", []events.Fact{at("a", 6, 0), at("b", 7, 1)}, true, "b"},
		{"neither is whole", []events.Fact{at("a", 7, 1), at("b", 7, 1)}, true, "b"},
		{"both are whole", []events.Fact{at("a", 7, 0), at("b", 7, 0)}, true, "b"},
		{"in order", []events.Fact{at("a", 7, 0), at("b", 7, 1)}, false, "b"},
		{"the other is dead", append(down("a", "1"), at("a", 7, 0), at("b", 7, 1)), true, "b"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := movedToB(t)
			s.fold(c.told...)
			s.fold(promote(c.force))
			s.acknowledge(s.step("release the old role"), "")
			if f := s.step("map in the new role").(*events.DirectoryMapped); f.Node != c.node {
				t.Errorf("mapped %+v", f)
			}
			if c.node == "b" {
				return
			}
			s.acknowledge(s.step("acquire"), fault.Corrupt)
			if f := s.step("return to the copy").(*events.DirectoryMapped); f.Node != "b" || f.Role != events.Master {
				t.Errorf("mapped %+v", f)
			}
			s.acknowledge(s.step("acquire"), "")
			s.step("held")
		})
	}
}

// left is a replica that went from node a, which keeps its copy, to node b.
func left(t *testing.T) *script {
	s := held(t, tracked())
	s.fold(&events.DirectoryMeasured{Directory: "d", Node: "a", Bytes: 3 << 20, Complete: true})
	s.fold(down("a", "1")...)
	s.step("fence")
	s.fold(up("b", "2")...)
	s.step("map")
	s.acknowledge(s.step("acquire"), "")
	s.fold(up("a", "3")...)
	s.step("held")
	return s
}

// A copy that a replica has left is shown, and its node is asked to delete it only while another
// one holds the directory with a complete copy.
func TestOldCopies(t *testing.T) {
	s := left(t)
	view := func() *view { return newView(s.state, "d", s.now, "op") }
	check := func(why, node string, want fault.Code) {
		t.Helper()
		if err := view().checkDiscard(node); want == "" && err != nil || want != "" && fault.CodeOf(err) != want {
			t.Errorf("%s: %v", why, err)
		}
		for _, old := range view().oldCopies() {
			if old.Node == node && (old.Needed == "") != (want == "") {
				t.Errorf("%s: it is offered as %+v", why, old)
			}
		}
	}
	d := s.state.Describe("d", s.now)
	if len(d.OldCopies) != 1 || d.OldCopies[0].Node != "a" || !d.OldCopies[0].Alive || d.OldCopies[0].Bytes != 3<<20 {
		t.Errorf("old copies: %+v", d.OldCopies)
	}
	check("the holder has told nothing of its copy", "a", fault.NotReady)
	s.fold(&events.DirectoryMeasured{Directory: "d", Node: "b"})
	check("the holder is in its first sync", "a", fault.NotReady)
	s.fold(&events.DirectoryMeasured{Directory: "d", Node: "b", Complete: true})
	check("nobody needs it", "a", "")
	check("the copy in use", "b", fault.Busy)
	check("a node that never had one", "c", fault.NotFound)
	s.fold(down("a", "3")...)
	check("its node is gone", "a", fault.NotReady)
	if d := s.state.Describe("d", s.now); len(d.OldCopies) != 1 || d.OldCopies[0].Alive {
		t.Errorf("of a node that is gone: %+v", d.OldCopies)
	}
	s.fold(up("a", "4")...)
	s.fold(down("b", "2")...)
	check("the holder is gone", "a", fault.NotReady)
	s.step("fence")
	s.step("map")
	check("it is on its way back", "a", fault.Busy)
	s.acknowledge(s.step("acquire"), "")
	s.fold(promote(true))
	s.acknowledge(s.step("release the old role"), "")
	s.step("map in the new role")
	s.acknowledge(s.step("acquire"), "")
	s.fold(up("b", "5")...)
	check("it is primary here", "b", fault.Busy)
}

// A request to delete an old copy, and its reply, do not change the directory's host.
func TestDiscardChangesNoAssignment(t *testing.T) {
	for _, code := range []fault.Code{"", fault.Busy, fault.Fenced, fault.Internal} {
		s := left(t)
		s.fold(&events.DirectoryMeasured{Directory: "d", Node: "b", Complete: true})
		v := newView(s.state, "d", s.now, "op")
		f := v.owner.release(Occupant{"a", events.ServiceReplayer, "3"}, events.Slave)
		f.Discard = true
		s.fold(f)
		s.step("held")
		s.acknowledge(f, code)
		s.step("held")
		a, d := s.state.Assignments["d"], s.state.Describe("d", s.now)
		if _, kept := a.Copies["a"]; kept != (code != "") || len(a.Owner.Pending) != 0 || a.Copies["b"] == 0 || a.Removed || a.Owner.Failure != nil {
			t.Errorf("answered %q: %+v", code, a)
		}
		if (a.DiscardFailure != nil) != (code != "") || d.Error != "" || d.State != "mapped" || d.Node != "b" || len(d.OldCopies) == 0 != (code == "") {
			t.Errorf("answered %q: %+v, %+v", code, a.DiscardFailure, d)
		}
		s.fold(removed())
		s.acknowledge(s.step("remove from host"), "")
		if code == "" {
			s.step("forget")
		} else {
			s.step("remove other copy")
		}
	}
}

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
				s.acknowledge(s.step("superseded host"), "")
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
