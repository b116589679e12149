package state

import (
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

func TestDemotion(t *testing.T) {
	s := held(t, created())
	s.fold(demote())
	release := s.step("demote").(*events.ReleaseRequested)
	if !release.Demote || release.Remove || release.Epoch != 1 {
		t.Errorf("release %+v", release)
	}
	// The node dies first: the directory must not follow a peer before the ownership has ended.
	s.fold(down("a", "1")...)
	s.step("fence")
	s.step("no node to demote")
	s.fold(up("b", "1")...)
	s.step("place to demote")
	if f := s.step("demote unheld").(*events.ReleaseRequested); !f.Demote || f.Node != "b" || f.Role != events.Master {
		t.Errorf("release %+v", f)
	} else {
		s.acknowledge(f, "")
	}
	if f := s.step("map in the new role").(*events.DirectoryMapped); f.Role != events.Slave || f.Node != "b" || f.Epoch != 3 {
		t.Errorf("mapped %+v", f)
	}
	s.acknowledge(s.step("acquire"), "")
	s.step("held")
}

func TestRefusedDemotion(t *testing.T) {
	t.Parallel()
	s := held(t, created())
	s.fold(demote())
	s.acknowledge(s.step("demote"), fault.Busy)
	if f := s.step("change of role refused").(*events.RoleChangeRefused); f.Role != events.Master || f.Code != "busy" {
		t.Errorf("refused %+v", f)
	}
	s.fold(demote()) // at once again: the former refusal says nothing about it
	s.acknowledge(s.step("demote"), fault.Busy)
	s.step("change of role refused")
	s.acknowledge(s.step("acquire"), "") // whatever state the release left
	s.step("held")
}

func TestPromotion(t *testing.T) {
	for _, force := range []bool{false, true} {
		s := held(t, tracked())
		s.fold(promote(force))
		s.acknowledge(s.step("release the old role"), "")
		s.step("map in the new role")
		acquire := s.step("acquire").(*events.AcquireRequested)
		want := events.TagPromoted
		if force {
			want = events.TagForced
		}
		if acquire.Promote != want || acquire.Role != events.Master || acquire.Epoch != 2 {
			t.Errorf("acquire %+v", acquire)
		}
		s.acknowledge(acquire, "")
		s.step("held")
		s.fold(up("a", "2")...)
		s.step("fence")
		s.step("map again")
		if f := s.step("acquire").(*events.AcquireRequested); f.Promote != "" {
			t.Errorf("promoted again: %+v", f)
		}
	}
}

func TestRefusedPromotion(t *testing.T) {
	t.Parallel()
	s := held(t, tracked())
	s.fold(promote(false))
	s.acknowledge(s.step("release the old role"), "")
	s.step("map in the new role")
	for range refuseAfter {
		s.acknowledge(s.step("acquire"), fault.Internal)
		s.now += events.Instant(retryMax)
	}
	s.step("change of role refused")
	if f := s.step("map in the new role").(*events.DirectoryMapped); f.Role != events.Slave || f.Epoch != 3 {
		t.Errorf("mapped %+v", f)
	}
	s.acknowledge(s.step("acquire"), "")
	s.step("held")

	// A replayer that refuses the release also ends the promotion, and nothing needs to be undone.
	s.fold(promote(false))
	s.acknowledge(s.step("release the old role"), fault.Corrupt)
	s.step("change of role refused")
	s.acknowledge(s.step("acquire"), "")
	s.step("held")
}

// A replica that went to a node which only follows is not promoted at the node that it came
// from: the copy there is old.
func TestPromotionAtACopyWithoutJournal(t *testing.T) {
	s := held(t, tracked())
	s.fold(down("a", "1")...)
	s.step("fence")
	s.fold(&events.InstanceAdded{Node: "b", Service: events.ServiceReplayer, Incarnation: "2"})
	s.step("map")
	s.acknowledge(s.step("acquire"), "")
	s.step("held")
	s.fold(up("a", "3")...)
	s.step("held")
	placeable := func() error { return newView(s.state, "d", s.now, "").checkPlaceable(events.Master) }
	if err := placeable(); fault.CodeOf(err) != fault.NotReady || !strings.Contains(err.Error(), "at node b") {
		t.Errorf("promotion: %v", err)
	}
	s.fold(&events.InstanceAdded{Node: "b", Service: events.ServiceJournal, Incarnation: "2"})
	if err := placeable(); err != nil {
		t.Errorf("with a journal service: %v", err)
	}
	s.fold(down("b", "2")...) // an older copy is better than none
	if err := placeable(); err != nil {
		t.Errorf("where that node is gone: %v", err)
	}
}

// A promotion that no node could carry out leaves the replica alone.
func TestPromotionWithoutANode(t *testing.T) {
	s := held(t, tracked())
	s.fold(&events.InstanceRemoved{Node: "a", Service: events.ServiceJournal, Incarnation: "1"}, promote(false))
	s.step("no node for the new role")
	if d := Decide(s.state, "d", s.now, ""); !d.Stalled {
		t.Error("it is not stalled")
	}
	s.fold(up("a", "1")...)
	s.step("release the old role")
}

// After a rescue the site may resync to a replica whose tags are far lower. When it becomes primary again, it must not
// give out the tags of its rescued history a second time.
func TestPromotionStaysAboveTheTagsOfARescue(t *testing.T) {
	const above, claimed = 0x201001, 0x203001
	s := held(t, created())
	for id, d := range s.state.Directories {
		s.fold(&events.DirectoryRescued{Directory: id, Pool: d.Name.Pool, Above: above})
		v := newView(s.state, id, 0, "1")
		v.a.Tag = claimed
		if f := v.acquire().(*events.AcquireRequested); f.Rescued {
			t.Errorf("a later opening: %+v", f)
		}
		v.d.Intent.Promoted, v.a.Owned = true, false
		if f := v.acquire().(*events.AcquireRequested); f.Above != claimed || f.Rescued || f.Reset {
			t.Errorf("a promotion: %+v", f)
		}
	}
}

// A resync can discard a history in which this site was primary. Its tags must not name another history later.
func TestPromotionStaysAboveTheTagsOfADiscardedHistory(t *testing.T) {
	const claimed = 0x102001
	s := held(t, created())
	for id := range s.state.Directories {
		v := newView(s.state, id, 0, "1")
		v.a.Tag = claimed
		v.a.Owned = false
		v.d.Intent.Promoted = true
		if f := v.acquire().(*events.AcquireRequested); f.Above != claimed {
			t.Errorf("a promotion after tag %d: %+v", claimed, f)
		}
	}
}

func resync(number uint64, keep bool) events.Fact {
	return &events.ResyncRequested{Directory: "d", Pool: "p", Number: number, KeepRefused: keep}
}

// A resync of a following replica makes its node release it and acquire it again with the resync's
// number, once.
func TestResync(t *testing.T) {
	s := held(t, tracked())
	s.fold(resync(1, true))
	release := s.step("release to resync").(*events.ReleaseRequested)
	if release.Demote || release.Remove || release.KeepAll || release.Role != events.Slave {
		t.Errorf("release %+v", release)
	}
	s.step("release pending")
	s.acknowledge(release, fault.Internal)
	s.now += events.Instant(retryMax)
	s.acknowledge(s.step("release to resync"), "")
	acquire := s.step("acquire").(*events.AcquireRequested)
	if acquire.Resync != 1 || !acquire.KeepRefused || acquire.Epoch != 1 {
		t.Errorf("acquire %+v", acquire)
	}
	s.acknowledge(acquire, "")
	s.step("held")

	// An old request that is read again changes nothing; a newer one does.
	s.fold(resync(1, false))
	s.step("held")
	s.fold(resync(2, false))
	s.acknowledge(s.step("release to resync"), "")
	if f := s.step("acquire").(*events.AcquireRequested); f.Resync != 2 || f.KeepRefused {
		t.Errorf("acquire %+v", f)
	}
}

// A resync that is requested while the replayer is down or acquiring reaches it as soon as
// possible, and each later incarnation too.
func TestResyncWithoutAHost(t *testing.T) {
	s := held(t, tracked())
	s.fold(down("a", "1")...)
	s.fold(resync(1, false))
	s.step("fence")
	s.step("no node")
	s.fold(up("a", "2")...)
	s.step("map again")
	acquire := s.step("acquire").(*events.AcquireRequested)
	if acquire.Resync != 1 {
		t.Errorf("acquire %+v", acquire)
	}
	s.fold(resync(2, false)) // before it has answered
	s.step("acquire pending")
	s.acknowledge(acquire, "")
	s.acknowledge(s.step("release to resync"), "")
	if f := s.step("acquire").(*events.AcquireRequested); f.Resync != 2 {
		t.Errorf("acquire %+v", f)
	}
	s.fold(up("a", "3")...)
	s.step("fence")
	s.step("map again")
	if f := s.step("acquire").(*events.AcquireRequested); f.Resync != 2 || f.Incarnation != "3" {
		t.Errorf("acquire %+v", f)
	}
}

// What is promoted after a resync was asked for is kept, also when it follows again.
func TestPromotionEndsAResync(t *testing.T) {
	s := held(t, tracked())
	s.fold(down("a", "1")...)
	s.fold(resync(1, false), promote(true))
	s.fold(up("a", "2")...)
	s.step("fence")
	s.step("map in the new role")
	if f := s.step("acquire").(*events.AcquireRequested); f.Resync != 0 || f.Role != events.Master {
		t.Errorf("acquire %+v", f)
	} else {
		s.acknowledge(f, "")
	}
	s.fold(demote())
	s.acknowledge(s.step("demote"), "")
	s.step("map in the new role")
	if f := s.step("acquire").(*events.AcquireRequested); f.Resync != 0 {
		t.Errorf("acquire %+v", f)
	} else {
		s.acknowledge(f, "")
	}
	s.fold(resync(2, false))
	s.acknowledge(s.step("release to resync"), "")
	if f := s.step("acquire").(*events.AcquireRequested); f.Resync != 2 {
		t.Errorf("acquire %+v", f)
	}
}

// Two incarnations of a node in turn: the older, which was told of no resync, comes back.
func TestResyncOfAReplacedHolder(t *testing.T) {
	s := held(t, tracked())
	s.fold(up("a", "2")...)
	s.step("fence")
	s.step("map again")
	s.acknowledge(s.step("acquire"), fault.Fenced) // it may hold it, and may come back
	s.fold(resync(1, false))
	s.step("release to resync")
}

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
	at := api.ResolvedPoint{Position: events.At(1, 7), Time: 5}
	want := events.Source{Directory: "d", Name: "p/d", Position: at.Position, Time: 5, Node: "a", Drill: true}
	if got, err := s.state.CloneSource("d", at); err != nil || *got != want {
		t.Errorf("%+v, %v", got, err)
	}
	s.fold(&events.InstanceRemoved{Node: "a", Service: events.ServiceJournal, Incarnation: "1"})
	if _, err := s.state.CloneSource("d", at); fault.CodeOf(err) != fault.NotReady || !strings.Contains(err.Error(), "node a, where no journal service runs") {
		t.Error(err)
	}
}
