package state

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// withCopy brings a directory to node a, and a copy of it to node b.
func withCopy(t *testing.T, f events.Fact) *script {
	s := held(t, f)
	s.fold(up("b", "1")...)
	s.fold(&events.CopyMapped{Directory: "d", Pool: "p", Node: "b", Role: events.Slave, Epoch: 2})
	acquire := s.step("acquire").(*events.AcquireRequested)
	if !acquire.Copy || acquire.Node != "b" || acquire.Epoch != 2 {
		t.Fatalf("acquire %+v", acquire)
	}
	s.acknowledge(acquire, "")
	s.step("held")
	return s
}

// A copy is no stray and no old copy, and what becomes of it says nothing about the owner.
func TestCopyBesideTheOwner(t *testing.T) {
	s := withCopy(t, created())
	owned := func() {
		t.Helper()
		if d := s.state.Describe("d", s.now); d.State != "mapped" || d.Node != "a" || d.Epoch != 1 || d.Error != "" || !s.state.Assignments["d"].Owned {
			t.Errorf("shown as %+v", d)
		}
	}
	s.fold(up("b", "2")...)
	owned()
	if f := s.step("fence").(*events.CopyFenced); f.Node != "b" || f.Incarnation != "1" || f.Epoch != 2 {
		t.Errorf("fence %+v", f)
	}
	if f := s.step("map again").(*events.CopyMapped); f.Node != "b" || f.Epoch != 3 {
		t.Errorf("mapped %+v", f)
	}
	s.acknowledge(s.step("acquire"), fault.NoSpace)
	owned()
	if s.now = Decide(s.state, "d", s.now, "").Wake; s.now == 0 {
		t.Fatal("the copy is not asked again")
	}
	s.acknowledge(s.step("acquire"), "")
	if v := newView(s.state, "d", s.now, ""); len(v.oldCopies()) > 0 || fault.CodeOf(v.checkDiscard("b")) != fault.Busy {
		t.Errorf("old copies: %+v; discard: %v", v.oldCopies(), v.checkDiscard("b"))
	}
	s.fold(&events.CopyUnmapped{Directory: "d", Pool: "p", Node: "b"})
	s.acknowledge(s.step("release"), "")
	s.step("held")
	owned()
	if old := s.state.Describe("d", s.now).OldCopies; len(old) != 1 || s.state.Spreads[events.ServiceReplayer].share("b").Directories != 0 {
		t.Errorf("old copies %+v, spread %+v", old, s.state.Spreads)
	}
}

// The owner's fence leaves a copy of a lower epoch alone.
func TestCopyOutlivesOwners(t *testing.T) {
	s := withCopy(t, created())
	for _, incarnation := range []string{"2", "3"} {
		s.fold(up("a", incarnation)...)
		s.step("fence")
		s.step("map again")
		s.acknowledge(s.step("acquire"), "")
		if s.step("held"); !newView(s.state, "d", s.now, "").copySeat("b").settled() {
			t.Fatal("the copy is not held")
		}
	}
}

func TestOwnerTakesThePlaceOfACopy(t *testing.T) {
	s := withCopy(t, created())
	s.fold(down("a", "1")...)
	s.step("fence")
	s.step("map")
	release := s.step("release")
	s.step("await the copy's seat")
	s.acknowledge(release, "")
	if f := s.step("acquire").(*events.AcquireRequested); f.Copy || f.Node != "b" || f.Role != events.Master || f.Epoch != 3 {
		t.Errorf("acquire %+v", f)
	}
}

func TestCopiesReleaseBeforeARemoval(t *testing.T) {
	s := withCopy(t, tracked())
	s.fold(removed())
	release := s.step("release")
	s.step("copies release first")
	s.acknowledge(release, "")
	s.acknowledge(s.step("remove from host"), "")
	s.acknowledge(s.step("remove other copy"), "")
	s.step("forget")
	s.step("forgotten")
}

// The owner's former node may still be closing the files that the copy would open.
func TestCopyWaitsForTheFormerOwner(t *testing.T) {
	s := held(t, tracked())
	s.fold(up("b", "1")...)
	s.fold(&events.DirectoryMapped{Directory: "d", Pool: "p", Node: "b", Role: events.Slave, Epoch: 2},
		&events.CopyMapped{Directory: "d", Pool: "p", Node: "a", Role: events.Slave, Epoch: 3})
	release := s.step("superseded host")
	s.step("release pending")
	s.acknowledge(release, "")
	s.step("acquire")
	if f := s.step("acquire").(*events.AcquireRequested); !f.Copy || f.Node != "a" {
		t.Errorf("acquire %+v", f)
	}
}

// What the first owner left is newer than a copy, which may be in its first sync.
func TestMasterReturnsFromACopy(t *testing.T) {
	s := withCopy(t, created())
	s.fold(down("a", "1")...)
	s.step("fence")
	s.step("map")
	s.acknowledge(s.step("release"), "")
	s.acknowledge(s.step("acquire"), fault.NotReady)
	if d := s.state.Describe("d", s.now); !strings.Contains(d.Error.String(), "the newest copy is at node a") {
		t.Errorf("shown as %+v", d)
	}
	s.fold(up("a", "2")...)
	if f := s.step("return to the copy").(*events.DirectoryMapped); f.Node != "a" {
		t.Errorf("mapped %+v", f)
	}
}

// That a copy is to be asked again later does not end the wait for the owner.
func TestResyncWaitsForTheOwnerAlone(t *testing.T) {
	s := withCopy(t, tracked())
	s.fold(&events.CopyMapped{Directory: "d", Pool: "p", Node: "b", Role: events.Slave, Epoch: 3})
	for range refuseAfter {
		s.now = events.InstantOf(time.Now()) + events.Instant(retryMax)
		acquire := s.step("acquire").(*events.AcquireRequested)
		s.fold(&events.AcquireAcknowledged{Assignment: acquire.Assignment, Code: string(fault.NoSpace), At: events.InstantOf(time.Now())})
	}
	s.fold(&events.ResyncRequested{Directory: "d", Pool: "p", Number: 1})
	s.step("release to resync")
	if s.state.ResyncSettled("d", 1, s.now) {
		t.Error("the owner counts as told before it has let go")
	}
}

// A plan counts what the log will: an owner that takes the place of a copy adds nothing to its node.
func TestPlanSeesACopyGiveWay(t *testing.T) {
	s := withCopy(t, tracked())
	s.fold(down("a", "1")...)
	s.step("fence")
	plan := s.state.Plan()
	plan.Anticipate(Decide(plan, "d", s.now, "").Fact)
	s.step("map")
	if !reflect.DeepEqual(plan.Spreads, s.state.Spreads) || !reflect.DeepEqual(plan.Pooled, s.state.Pooled) {
		t.Errorf("planned %+v, and it is %+v", plan.Spreads, s.state.Spreads)
	}
}

// A gone host is fenced before any other step. The directory stays mapped to it meanwhile, and the next host has a
// higher epoch.
func TestFencing(t *testing.T) {
	s := held(t, tracked())
	s.fold(up("b", "1")...)
	s.fold(down("a", "1")...)
	for range 3 { // for as long as the fence is not in the log
		d := Decide(s.state, "d", s.now, "op")
		f, ok := d.Fact.(*events.DirectoryFenced)
		if !ok || d.Status != Fencing || d.Stream != events.StreamDirectories || d.Stalled {
			t.Fatalf("decision %+v", d)
		}
		if f.Node != "a" || f.Service != events.ServiceReplayer || f.Incarnation != "1" || f.Epoch != 1 {
			t.Errorf("fence %+v", f)
		}
		if shown := s.state.Describe("d", s.now); shown.State != "fencing" || shown.Node != "a" || shown.Epoch != 1 {
			t.Errorf("shown as %+v", shown)
		}
	}
	s.step("fence")
	if f := s.step("map").(*events.DirectoryMapped); f.Node != "b" || f.Epoch != 2 {
		t.Errorf("mapped %+v", f)
	}
	acquire := s.step("acquire").(*events.AcquireRequested)
	old := acquire.Assignment
	old.Node, old.Epoch = "a", 1
	s.fold(&events.AcquireAcknowledged{Assignment: old}) // of the old daemon
	s.step("acquire pending")
	s.acknowledge(acquire, "")
	s.step("held")
}

// An incarnation that released or refused needs no fence. One that did not reply may be a host.
func TestWhichHostsAreFenced(t *testing.T) {
	for _, c := range []struct {
		name   string
		answer func(*script)
		row    string
	}{
		{"asked to acquire", func(s *script) { s.step("acquire") }, "fence"},
		{"refused", func(s *script) { s.acknowledge(s.step("acquire"), fault.NoSpace) }, "no node"},
		{"answered by the notifier", func(s *script) { s.acknowledge(s.step("acquire"), fault.Fenced) }, "fence"},
		{"holds", func(s *script) { s.acknowledge(s.step("acquire"), "") }, "fence"},
		{"never asked", func(*script) {}, "no node"},
		{"release", func(s *script) {
			s.acknowledge(s.step("acquire"), "")
			s.fold(demote())
			s.acknowledge(s.step("demote"), "")
		}, "no node for the new role"},
		{"let go, not quiesced", func(s *script) {
			s.acknowledge(s.step("acquire"), "")
			s.fold(demote())
			r := s.step("demote").(*events.ReleaseRequested)
			s.fold(&events.ReleaseAcknowledged{Assignment: r.Assignment, At: s.now})
		}, "fence"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newScript(t)
			s.t = t
			s.fold(up("a", "1")...)
			s.fold(created())
			s.step("map")
			c.answer(s)
			s.fold(down("a", "1")...)
			s.step(c.row)
		})
	}
}

// One fence covers several gone hosts. A live host in an earlier epoch gets a release.
func TestOneFenceForAll(t *testing.T) {
	s := held(t, tracked())
	s.fold(up("a", "2")...)
	s.step("fence")
	s.step("map again")
	s.acknowledge(s.step("acquire"), "")
	s.fold(up("b", "1")...)
	s.fold(down("a", "2")...)
	if f := s.step("fence").(*events.DirectoryFenced); f.Incarnation != "2" || f.Epoch != 2 {
		t.Errorf("fence %+v", f)
	}
	s.step("map")
	s.acknowledge(s.step("acquire"), "")
	s.step("held")
	// A fence that is read again, or of an epoch that was covered, changes nothing.
	s.fold(&events.DirectoryFenced{Directory: "d", Pool: "p", Node: "a", Incarnation: "1", Epoch: 1})
	if s.state.Directories["d"].Mapping.Owner.Fenced != 2 {
		t.Errorf("fenced up to %d", s.state.Directories["d"].Mapping.Owner.Fenced)
	}
	s.step("held")
}

// Each restart of a node leaves an incarnation that may still be a host. Their number is bounded, and the last one to
// go is still fenced.
func TestManyStarts(t *testing.T) {
	s := held(t, created())
	for n := range 200 {
		s.fold(up("a", fmt.Sprint("start ", n))...)
		if f := s.step("fence").(*events.DirectoryFenced); f.Epoch != uint64(n+1) {
			t.Fatalf("fence %+v", f)
		}
		s.step("map again")
		s.acknowledge(s.step("acquire"), "")
		s.step("held")
	}
	if n := len(s.state.Assignments["d"].Owner.Hosts); n > incarnationsMax {
		t.Errorf("%d holders are remembered", n)
	}
}
