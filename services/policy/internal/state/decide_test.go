package state

import (
	"os"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// The table in the package comment is the table in the code.
func TestTableIsDocumented(t *testing.T) {
	doc, err := os.ReadFile("doc.go")
	if err != nil {
		t.Fatal(err)
	}
	var rows []string
	for _, m := range regexp.MustCompile(`(?m)^//\t(unassociated|associating|associated|shuffling|disassociating|fencing) +(.+?)  `).FindAllStringSubmatch(string(doc), -1) {
		rows = append(rows, m[1]+": "+strings.TrimSpace(m[2]))
	}
	var want []string
	for _, r := range table() {
		want = append(want, string(r.status)+": "+r.name)
	}
	for _, r := range copyTable() {
		want = append(want, string(r.status)+": "+r.name)
	}
	for _, r := range arrangements() {
		if !strings.Contains(string(doc), "//\t"+r.name+"  ") {
			t.Errorf("doc.go lacks the row %q", r.name)
		}
	}
	if !reflect.DeepEqual(rows, want) {
		t.Errorf("doc.go has\n%s\nthe code\n%s", strings.Join(rows, "\n"), strings.Join(want, "\n"))
	}
}

// A removed directory is released by its node and then forgotten.
func TestMapAndUnmap(t *testing.T) {
	s := newScript(t)
	s.step("unknown")
	s = held(t, created())
	s.fold(removed())
	release := s.step("remove from host").(*events.ReleaseRequested)
	if !release.Remove || release.Demote || release.Node != "a" || release.Epoch != 1 {
		t.Errorf("release %+v", release)
	}
	s.step("removal pending")
	s.acknowledge(release, "")
	s.step("forget")
	s.step("forgotten")
	if len(s.state.Names) != 0 || s.state.Spreads[events.ServiceJournal].share("a").Directories != 0 {
		t.Errorf("left over: %+v", s.state)
	}
}

// A node that is gone is fenced first. The next one gets a higher epoch, also if it is the same
// node restarted.
func TestNodesComeAndGo(t *testing.T) {
	s := held(t, created())
	s.fold(up("a", "2")...)
	s.step("fence")
	if f := s.step("map again").(*events.DirectoryMapped); f.Node != "a" || f.Epoch != 2 {
		t.Errorf("mapped %+v", f)
	}
	again := s.step("acquire").(*events.AcquireRequested)
	if again.Incarnation != "2" || again.Epoch != 2 {
		t.Errorf("acquire %+v", again)
	}
	s.fold(down("a", "2")...)
	s.acknowledge(again, fault.Fenced) // by the notifier: the result is unknown
	s.step("fence")
	s.step("no node")
	s.fold(up("b", "1")...)
	if f := s.step("map").(*events.DirectoryMapped); f.Node != "b" || f.Epoch != 3 {
		t.Errorf("mapped %+v", f)
	}
	acquire := s.step("acquire")
	// The silent incarnation returns, which is possible once the notifier has forgotten it.
	s.fold(up("a", "2")...)
	s.step("acquire pending")
	s.acknowledge(acquire, "")
	release := s.step("superseded host").(*events.ReleaseRequested)
	if release.Node != "a" || release.Incarnation != "2" || release.Epoch != 3 || release.Demote || release.Remove {
		t.Errorf("release %+v", release)
	}
	s.acknowledge(release, "")
	s.step("held")
}

// Two processes use one node name, and the older returns after the newer has had the directory. Its earlier
// acknowledgement no longer counts: it releases and acquires again.
func TestNodeComesBackAfterItsTwin(t *testing.T) {
	for _, answer := range []fault.Code{"", fault.Fenced} {
		s := held(t, created())
		first := s.state.Instances[Key{"a", events.ServiceJournal}].Incarnation
		s.fold(up("a", "twin")...)
		s.step("fence")
		s.step("map again")
		acquire := s.step("acquire").(*events.AcquireRequested)
		s.acknowledge(acquire, answer) // fenced: it died, and may have acquired it
		s.fold(down("a", "twin")...)
		s.fold(up("a", first)...)
		s.step("fence")
		release := s.step("superseded host").(*events.ReleaseRequested)
		if release.Incarnation != first || release.Demote || release.Remove {
			t.Errorf("release %+v", release)
		}
		s.acknowledge(release, "")
		s.step("map again")
		s.acknowledge(s.step("acquire"), "")
		s.step("held")
	}
}

// A late or foreign acknowledgement changes nothing.
func TestForeignAcknowledgements(t *testing.T) {
	s := newScript(t)
	s.fold(up("a", "1")...)
	s.fold(created())
	s.step("map")
	acquire := s.step("acquire").(*events.AcquireRequested)
	for _, change := range []func(*events.Assignment){
		func(a *events.Assignment) { a.Operation = "other" },
		func(a *events.Assignment) { a.Node = "b" },
		func(a *events.Assignment) { a.Incarnation = "0" },
		func(a *events.Assignment) { a.Epoch = 0 },
		func(a *events.Assignment) { a.Role = events.Slave },
		func(a *events.Assignment) { a.Directory = "e" },
	} {
		a := acquire.Assignment
		change(&a)
		s.fold(&events.AcquireAcknowledged{Assignment: a})
		s.step("acquire pending")
	}
	s.fold(&events.ReleaseAcknowledged{Assignment: acquire.Assignment, Quiesced: true})
	s.step("acquire pending")
	s.acknowledge(acquire, "")
	s.acknowledge(acquire, fault.Internal) // twice
	s.step("held")
}

// Not quiesced is not released.
func TestNotQuiesced(t *testing.T) {
	s := held(t, tracked())
	s.fold(removed())
	release := s.step("remove from host").(*events.ReleaseRequested)
	s.fold(&events.ReleaseAcknowledged{Assignment: release.Assignment, At: s.now})
	s.now += events.Instant(retryMax)
	s.step("remove from host")
}

// A directory goes to the node with the fewest directories; among equals, to the first by name.
func TestPlacement(t *testing.T) {
	s := newScript(t)
	s.fold(up("b", "1")...)
	s.fold(up("a", "1")...)
	nodes := ""
	for _, id := range []events.DirectoryID{"1", "2", "3", "4", "5"} {
		s.fold(&events.DirectoryCreated{Directory: id, Pool: "p", Path: "/" + string(id)})
		f := Decide(s.state, id, s.now, "op").Fact
		s.fold(f)
		nodes += f.(*events.DirectoryMapped).Node
	}
	if nodes != "ababa" {
		t.Errorf("mapped to %s", nodes)
	}
}

// The pause between tries starts at 1 s and doubles up to 30 s. A new incarnation is asked at
// once.
func TestBackOff(t *testing.T) {
	s := newScript(t)
	s.fold(up("a", "1")...)
	s.fold(created())
	s.step("map")
	var waits []int
	for range 7 {
		s.acknowledge(s.step("acquire"), fault.Internal)
		d := Decide(s.state, "d", s.now, "op")
		if d.Fact != nil {
			t.Fatalf("asked again at once: %+v", d.Fact)
		}
		waits = append(waits, int((d.Wake-s.now)/1e9))
		s.now = d.Wake
	}
	if want := []int{1, 2, 4, 8, 16, 30, 30}; !reflect.DeepEqual(waits, want) {
		t.Errorf("waited %v, want %v", waits, want)
	}
	s.acknowledge(s.step("acquire"), fault.Internal)
	s.fold(up("a", "2")...)
	if f := s.step("acquire"); f == nil {
		t.Error("the new incarnation waits for the old one's failures")
	}
}

// A clock that is ahead where the answer comes from, or one here that is put back, puts no
// directory off.
func TestBackOffWithWrongClocks(t *testing.T) {
	s := newScript(t)
	s.now = events.Instant(time.Hour)
	s.fold(up("a", "1")...)
	s.fold(created())
	s.step("map")
	fail := func(at events.Instant) {
		f := s.step("acquire").(*events.AcquireRequested)
		s.fold(&events.AcquireAcknowledged{Assignment: f.Assignment, Code: string(fault.Internal), At: at})
	}
	for _, want := range []time.Duration{time.Second, 2 * time.Second} {
		fail(s.now + events.Instant(time.Hour))
		d := Decide(s.state, "d", s.now, "op")
		if d.Fact != nil || d.Wake.Sub(s.now) != want {
			t.Fatalf("asked again %+v in %s, want %s", d.Fact, d.Wake.Sub(s.now), want)
		}
		s.now = d.Wake
	}
	fail(s.now)
	s.now -= events.Instant(30 * time.Minute)
	s.step("acquire")
}

// A replica that one node cannot take goes to another; a master stays where its data is.
func TestMoveElsewhere(t *testing.T) {
	for _, c := range []struct {
		fact events.Fact
		row  string
	}{{tracked(), "move elsewhere"}, {created(), "acquire"}} {
		s := newScript(t)
		s.fold(up("a", "1")...)
		s.fold(c.fact)
		s.step("map")
		s.fold(up("b", "1")...)
		for range moveAfter {
			s.acknowledge(s.step("acquire"), fault.NoSpace)
			s.now += events.Instant(retryMax)
		}
		s.step(c.row)
	}
}

// An acquire under way is answered before the removal begins; a dead node is not waited for.
func TestRemovals(t *testing.T) {
	s := newScript(t)
	s.fold(created())
	s.step("no node")
	s.fold(removed())
	s.step("forget")

	s = newScript(t)
	s.fold(up("a", "1")...)
	s.fold(created())
	s.step("map")
	acquire := s.step("acquire")
	s.fold(removed())
	s.step("removal pending")
	s.acknowledge(acquire, fault.Internal)
	s.step("remove copy")

	s = held(t, created())
	s.fold(down("a", "1")...)
	s.fold(removed())
	s.step("fence")
	s.step("forget")

	s = held(t, created())
	s.fold(removed())
	release := s.step("remove from host")
	s.fold(down("a", "1")...)
	s.acknowledge(release, fault.Fenced)
	s.step("fence")
	s.fold(up("a", "2")...)
	s.acknowledge(s.step("remove copy"), fault.NotFound)
	s.step("forget")
}

// What was removed while its node was down is deleted when that starts, and by a node that was
// only silent at once.
func TestForgottenCopiesAreRemoved(t *testing.T) {
	s := held(t, tracked())
	s.fold(down("a", "1")...)
	s.fold(removed())
	s.step("fence")
	s.step("forget")
	s.step("forgotten")
	s.fold(up("a", "1")...)
	if f := s.step("remove from host").(*events.ReleaseRequested); !f.Remove || f.Incarnation != "1" {
		t.Errorf("release %+v", f)
	} else {
		s.acknowledge(f, "")
	}
	s.step("forgotten")

	s = held(t, tracked())
	s.fold(down("a", "1")...)
	s.fold(removed())
	s.step("fence")
	s.step("forget")
	s.fold(up("a", "2")...)
	s.acknowledge(s.step("remove copy"), fault.Internal)
	s.now += events.Instant(retryMax)
	s.acknowledge(s.step("remove copy"), "")
	s.step("forgotten")
	s.fold(up("a", "3")...)
	s.step("forgotten")

	// The name was given away meanwhile: the new directory is another one.
	s = held(t, tracked())
	s.fold(down("a", "1")...)
	s.fold(removed())
	s.step("fence")
	s.step("forget")
	s.fold(&events.DirectoryTracked{Directory: "e", Pool: "p", Path: "/d"})
	s.fold(up("a", "2")...)
	s.acknowledge(s.step("remove copy"), "")
	if s.state.Names[events.DirectoryName{Pool: "p", Path: "/d"}] != "e" {
		t.Error("the new directory lost its name")
	}
}

// A directory that turns out to have images after its release stays, and is acquired again. So does one for which the
// host cannot determine that.
func TestRemovalRefused(t *testing.T) {
	for _, code := range []fault.Code{fault.Busy, fault.Corrupt} {
		s := held(t, created())
		s.fold(&events.DirectoryRemoved{Directory: "d", Pool: "p", IfEmpty: true})
		release := s.step("remove from host").(*events.ReleaseRequested)
		if !release.Remove || !release.IfEmpty {
			t.Errorf("release %+v", release)
		}
		s.acknowledge(release, code)
		if f := s.step("removal refused").(*events.RemovalRefused); f.Code != string(code) || f.Operation != release.Operation {
			t.Errorf("refused %+v", f)
		}
		s.acknowledge(s.step("acquire"), "")
		s.step("held")
		s.fold(&events.DirectoryRemoved{Directory: "d", Pool: "p", IfEmpty: true}) // once more
		s.acknowledge(s.step("remove from host"), "")
		s.step("forget")
	}
	// What may pass by itself is tried again.
	s := held(t, created())
	s.fold(&events.DirectoryRemoved{Directory: "d", Pool: "p", IfEmpty: true})
	for range refuseAfter {
		s.acknowledge(s.step("remove from host"), fault.Timeout)
		s.now += events.Instant(retryMax)
	}
	s.step("removal refused")
}
