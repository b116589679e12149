package state

import (
	"strconv"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

func TestDrillsThatNeverReportHaveFailed(t *testing.T) {
	const hour = events.Instant(time.Hour)
	s := NewState()
	apply := func(f events.Fact, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		s.Evolve(1, f)
	}
	apply(s.EndDrill(api.DrillEndRequest{Plan: "p", Passed: true, Guests: 1, Up: 1}, hour))
	apply(s.BeginDrill(api.DrillBeginRequest{Plan: "p", Limit: 2 * time.Hour, OverdueAfter: -1}, 2*hour))
	if p := s.DrillList(3 * hour)[0]; !p.Last.Passed || p.RunningSince != 2*hour || p.AgeSeconds != 7200 {
		t.Errorf("while it runs: %+v", p)
	}
	if p := s.DrillList(5 * hour)[0]; p.Last.Passed || p.RunningSince != 0 || p.Ended != 4*hour || p.LastPassed != hour {
		t.Errorf("after its limit: %+v", p)
	}
	apply(s.BeginDrill(api.DrillBeginRequest{Plan: "p"}, 3*hour))
	if p := s.DrillList(3 * hour)[0]; p.Last.Passed || p.RunningSince != 3*hour || p.OverdueAfterSeconds != 0 {
		t.Errorf("when the next begins within the limit: %+v", p)
	}
}

func TestWhatDrillsStoreIsBounded(t *testing.T) {
	s := NewState()
	for i := range api.DrillClonesMax {
		id, from := strconv.Itoa(i), &events.Source{Plan: strconv.Itoa(i % api.DrillPlansMax)}
		s.Evolve(1, &events.DirectoryCreated{Directory: events.DirectoryID(id), Pool: "vms", Path: "/" + id, ClonedFrom: from})
	}
	s.Evolve(1, &events.DirectoryCreated{Directory: "real", Pool: "vms", Path: "/real"})
	for source, want := range map[events.DirectoryID]fault.Code{"real": fault.Busy, "1": fault.NotFound, "none": fault.NotFound} {
		_, err := s.CloneForDrill(api.DrillCloneRequest{Plan: "1", Source: source, At: api.ResolvedPoint{Position: 1}}, "0123456789abcdef", 1)
		if fault.CodeOf(err) != want {
			t.Errorf("a clone of %s: %v", source, err)
		}
	}
	for r, want := range map[api.DrillEndRequest]fault.Code{
		{Plan: "one too many"}: fault.Busy, {}: fault.Usage, {Plan: "a\nb"}: fault.Usage,
		{Plan: "1", Passed: true}:                   fault.Usage,
		{Plan: "1", Passed: true, Guests: 2, Up: 1}: fault.Usage,
		{Plan: "1", Seconds: -1}:                    fault.Usage,
	} {
		if _, err := s.EndDrill(r, 1); fault.CodeOf(err) != want {
			t.Errorf("%+v: %v", r, err)
		}
	}
	got := plainLine("`a`\r\n\u202eb " + strings.Repeat("語", 1000))
	if !strings.HasPrefix(got, "'a' b 語") || len(got) > api.DrillDetailBytesMax+len("…") || !utf8.ValidString(got) {
		t.Errorf("%q", got)
	}
}

func TestSnapshotsKeepTheNewestDrillOfEachPlan(t *testing.T) {
	c := NewCompaction(events.StreamDirectories)
	for i, f := range []events.Fact{
		&events.DrillRecorded{Plan: "a", At: 1}, &events.DrillRecorded{Plan: "b"}, &events.DrillRecorded{Plan: "a", At: 2}, &events.DrillForgotten{Plan: "b"},
	} {
		data, err := events.Marshal(f)
		if err != nil {
			t.Fatal(err)
		}
		c.Add(uint64(i+1), data)
	}
	if kept, err := c.Facts(); err != nil || len(kept) != 1 || kept[0].Sequence != 3 {
		t.Errorf("%+v, %v", kept, err)
	}
}

func TestUnbuiltCloneOfADrillNamesTheWayOut(t *testing.T) {
	s := NewState()
	s.Evolve(1, &events.DirectoryCreated{Directory: "real", Pool: "vms", Path: "/real"})
	s.Evolve(2, &events.DirectoryCreated{Directory: "clone", Pool: "vms", Path: "/clone", ClonedFrom: &events.Source{Directory: "real", Plan: "nightly"}})
	if err := s.CheckNoPendingClones(s.Directories["real"]); err == nil || !strings.Contains(err.Error(), "drill forget nightly") {
		t.Fatal(err)
	}
	removed, err := s.RemoveDrillClone(api.DrillRemoveRequest{Plan: "nightly", ID: "clone"}, 1)
	if err != nil {
		t.Fatal(err)
	}
	s.Evolve(3, removed)
	if err := s.CheckNoPendingClones(s.Directories["real"]); err != nil {
		t.Fatal(err)
	}
}
