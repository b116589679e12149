package journal

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/feature/backup"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
	"tidemark/services/journal/internal/scheduler"
)

// scheduleRig is a jobRig whose schedules have a clock of their own. It starts at 2026-05-01 10:30 UTC.
type scheduleRig struct {
	*jobRig
	clock        atomic.Int64
	repositories *backup.Repositories
}

func newScheduleRig(t *testing.T, prepare ...func(*scheduleRig)) *scheduleRig {
	t.Helper()
	t.Parallel()
	r := &scheduleRig{jobRig: &jobRig{t: t, at: sitetest.Start(t, "east")}}
	r.setClock("2026-05-01 10:30")
	for _, f := range prepare {
		f(r)
	}
	r.open()
	create(t, r.d, "a", piece)
	return r
}

func (r *scheduleRig) open() {
	r.t.Helper()
	r.s, r.stop = with(r.t, r.at, func(d *Deps) {
		d.now, d.Timeouts.Full = func() time.Time { return time.Unix(0, r.clock.Load()) }, time.Millisecond
		d.Repositories = r.repositories
	})
	r.d = acquire(r.t, r.s)
}

func (r *scheduleRig) setClock(text string) {
	r.t.Helper()
	at, err := time.Parse("2006-01-02 15:04", text)
	wantNil(r.t, err)
	r.clock.Store(at.UnixNano())
}

// roundsAt does a round at each of some times.
func (r *scheduleRig) roundsAt(times ...string) {
	r.t.Helper()
	for _, text := range times {
		r.setClock(text)
		r.d.opened.schedules.Round(r.t.Context())
	}
}

func hourly(keepLast uint32) api.ScheduleCreateRequest {
	return api.ScheduleCreateRequest{
		Name:     "h",
		Settings: events.ScheduleSettings{EverySeconds: 3600, KeepCounts: events.KeepCounts{Last: keepLast}},
	}
}

func (r *scheduleRig) snapshots(image string) string {
	r.t.Helper()
	var names []string
	for _, s := range must(r.t, r.at, r.d, api.SnapList, api.ImageRequest{Image: image}) {
		names = append(names, s.Snapshot)
	}
	return strings.Join(names, " ")
}

func (r *scheduleRig) has(image, want string) {
	r.t.Helper()
	if got := r.snapshots(image); got != want {
		r.t.Fatalf("%s has the snapshots %q, want %q", image, got, want)
	}
}

// overdue demands that the status shows the condition with some text, or does not show it if text is empty.
func (r *scheduleRig) overdue(text string) {
	r.t.Helper()
	var got string
	for _, w := range overview.RowOfStatus(api.ReportedStatus{Status: r.d.localStatus()}).Warnings() {
		if w.Condition == condition.SnapshotOverdue {
			got = w.Message.String()
		}
	}
	if (got == "") != (text == "") || !strings.Contains(got, text) {
		r.t.Errorf("the warning is %q, want %q", got, text)
	}
}

func (r *scheduleRig) publish(fact events.Fact) {
	r.t.Helper()
	r.s.overrides.apply(fact)
	r.s.wakeSchedulers()
}

func TestScheduleRunsOnceForEachTime(t *testing.T) {
	r := newScheduleRig(t)
	r.do(api.ScheduleCreate, hourly(0))
	r.refused(fault.Exists, "--replace", api.ScheduleCreate, hourly(0))
	r.roundsAt("2026-05-01 10:59", "2026-05-01 11:00", "2026-05-01 11:00", "2026-05-01 10:58", "2026-05-01 11:01")
	r.has("a", "h-20260501T110000Z")

	// Neither a removal of the snapshot nor a restart repeats its time.
	r.do(api.SnapRemove, snapRequest("a", "h-20260501T110000Z"))
	r.stop()
	r.open()
	r.roundsAt("2026-05-01 11:02")
	r.has("a", "")

	r.stop()
	r.setClock("2026-05-03 07:20")
	r.open()
	sitetest.Eventually(t, "one missed time is made up", func() bool { return r.snapshots("a") != "" })
	r.roundsAt("2026-05-03 07:21")
	r.has("a", "h-20260503T070000Z")
	s := r.d.localStatus().Schedules[0]
	if s.Snapshots != 1 || s.LastSnapshot != "h-20260503T070000Z" || s.LastTaken == 0 || s.Next.Time().Hour() != 8 {
		t.Errorf("%+v", s)
	}
}

func TestScheduleSurvivesAWrongClock(t *testing.T) {
	r := newScheduleRig(t)
	r.do(api.ScheduleCreate, hourly(3))
	r.roundsAt("2026-05-01 11:00", "2026-05-01 12:00", "2126-01-01 00:10")
	r.has("a", "h-20260501T110000Z h-20260501T120000Z h-21260101T000000Z")
	r.roundsAt("1970-01-01 00:01", "1970-01-01 00:02")
	r.has("a", "h-20260501T120000Z h-21260101T000000Z h-19700101T000000Z")
	r.roundsAt("2026-05-01 13:05", "2026-05-01 14:00")
	r.has("a", "h-19700101T000000Z h-20260501T130000Z h-20260501T140000Z")
}

func TestScheduleRemovesOnlyWhatItMade(t *testing.T) {
	r := newScheduleRig(t)
	r.snap("a", "h-20260501T090000Z")
	r.snap("a", "h-20260501T110000Z")
	const users = "h-20260501T090000Z h-20260501T110000Z "
	r.do(api.ScheduleCreate, hourly(1))
	r.roundsAt("2026-05-01 11:00")
	r.has("a", users+"h-20260501T110000Z-2")
	r.roundsAt("2026-05-01 12:00")
	r.do(api.SnapRename, api.SnapRenameRequest{Image: "a", Snapshot: "h-20260501T120000Z", NewName: "mine"})
	r.roundsAt("2026-05-01 13:00")
	r.clone("a", "h-20260501T130000Z", "clone")
	r.roundsAt("2026-05-01 14:00")
	reader := open(t, r.s, "vms/prod/a@h-20260501T140000Z")
	r.roundsAt("2026-05-01 15:00")
	r.has("a", users+"mine h-20260501T130000Z h-20260501T140000Z h-20260501T150000Z")
	r.has("clone", "h-20260501T150000Z")
	r.overdue("")

	wantNil(t, reader.Close(t.Context()))
	r.do(api.ImageFlatten, api.ImageRequest{Image: "clone"})
	r.do(api.SnapUnprotect, snapRequest("a", "h-20260501T130000Z"))
	r.stop()
	r.open()
	r.roundsAt("2026-05-01 15:01")
	r.has("a", users+"mine h-20260501T150000Z")
}

// tightSpace leaves nothing for background work while short is set.
type tightSpace struct {
	guardedSpace
	short *atomic.Bool
}

func (s tightSpace) SpareBackground() uint64 {
	if s.short.Load() {
		return 0
	}
	return s.guardedSpace.SpareBackground()
}

func TestOnlyTheGuestsWeekYieldsItsSpace(t *testing.T) {
	var short atomic.Bool
	r := newScheduleRig(t, func(r *scheduleRig) { withSpace(t, r.at, tightSpace{func() error { return nil }, &short}, nil) })
	r.snap("a", "mine")
	r.do(api.ScheduleCreate, api.ScheduleCreateRequest{Name: api.GuestWeek, Settings: api.GuestWeekSettings()})
	r.roundsAt("2026-05-02 00:00", "2026-05-03 00:00")
	r.do(api.ScheduleCreate, api.ScheduleCreateRequest{Name: "own", Settings: api.GuestWeekSettings()})
	r.has("a", "mine guest-week-20260502T000000Z guest-week-20260503T000000Z")

	short.Store(true)
	r.roundsAt("2026-05-04 00:00", "2026-05-04 00:01")
	r.has("a", "mine own-20260504T000000Z")

	short.Store(false)
	r.roundsAt("2026-05-04 00:02")
	r.has("a", "mine own-20260504T000000Z guest-week-20260504T000000Z")
}

func TestDryRunShowsWhatGoes(t *testing.T) {
	r := newScheduleRig(t)
	r.do(api.ScheduleCreate, hourly(3))
	r.roundsAt("2026-05-01 11:00", "2026-05-01 12:00", "2026-05-01 13:00")
	twice := func(request api.Declaration, dry, wet any, want string) {
		t.Helper()
		head := r.d.opened.Applier.Marks().Logged
		planned := must(t, r.at, r.d, api.Retyped[any, api.ScheduleResult](request), dry)
		if r.d.opened.Applier.Marks().Logged != head || !slices.Equal(planned.Removed, []string{"vms/prod/a@" + want}) {
			t.Errorf("a dry %s: %+v", request, planned)
		}
		r.do(request, wet)
		r.roundsAt("2026-05-01 13:00")
	}
	twice(api.ScheduleRun, api.ScheduleRequest{Name: "h", DryRun: true}, api.ScheduleRequest{Name: "h"}, "h-20260501T110000Z")
	r.has("a", "h-20260501T120000Z h-20260501T130000Z h-20260501T130000Z-2")

	// A later schedule of the same name takes the snapshots over.
	r.do(api.ScheduleRemove, api.ScheduleRequest{Name: "h"})
	r.refused(fault.NotFound, "no schedule", api.ScheduleRun, api.ScheduleRequest{Name: "h"})
	dry := hourly(2)
	dry.DryRun = true
	twice(api.ScheduleCreate, dry, hourly(2), "h-20260501T120000Z")
	r.has("a", "h-20260501T130000Z h-20260501T130000Z-2")
}

func TestRefusedSnapshotIsOverdueAndMadeUp(t *testing.T) {
	r := newScheduleRig(t)
	r.do(api.SnapLimit, api.SnapLimitRequest{Image: "a", Limit: 1})
	r.do(api.ScheduleCreate, hourly(2))
	r.roundsAt("2026-05-01 11:00", "2026-05-01 12:00", "2026-05-01 12:01", "2026-05-01 13:00")
	r.has("a", "h-20260501T110000Z")
	r.overdue("its limit")
	r.do(api.SnapLimit, api.SnapLimitRequest{Image: "a"})
	r.roundsAt("2026-05-01 13:01")
	r.has("a", "h-20260501T110000Z h-20260501T130000Z")
	r.overdue("")
	r.stop()
	counts := map[events.Lifecycle]int{}
	for _, n := range notes(t, r.at) {
		counts[n.What]++
	}
	if counts[events.ScheduleFailed] != 2 || counts[events.SnapshotWasCreated] != 2 || counts[events.ScheduleWasSet] != 1 {
		t.Errorf("events: %v", counts)
	}
}

func TestScheduleWaitsForSpace(t *testing.T) {
	disk := &disk{}
	disk.free.Store(900)
	r := newScheduleRig(t, func(r *scheduleRig) { withSpace(t, r.at, disk.space(), nil) })
	r.do(api.ScheduleCreate, hourly(1))
	r.roundsAt("2026-05-01 11:00")
	disk.free.Store(0)
	sitetest.Eventually(t, "the disk is full", func() bool { return r.d.localStatus().State == "full" })
	r.roundsAt("2026-05-01 12:00")
	r.has("a", "h-20260501T110000Z")
	r.overdue("no room")
	disk.free.Store(900)
	sitetest.Eventually(t, "there is space", func() bool { return r.d.localStatus().State != "full" })
	r.roundsAt("2026-05-01 12:01")
	r.has("a", "h-20260501T120000Z")
}

func TestImageWithoutNewSnapshotsKeepsItsOwn(t *testing.T) {
	r := newScheduleRig(t)
	create(t, r.d, "b", piece)
	r.do(api.ScheduleCreate, hourly(1))
	r.roundsAt("2026-05-01 11:00")
	r.do(api.ImageFeature, api.ImageFeatureRequest{Image: "b", Feature: events.FeatureLocal, Enabled: true})
	r.roundsAt("2026-05-01 12:00")
	r.has("a", "h-20260501T120000Z")
	r.has("b", "h-20260501T110000Z")
}

func TestDirectoryFollowsTheScheduleOfItsTree(t *testing.T) {
	r := newScheduleRig(t)
	scheduler := r.d.opened.schedules
	from := func(want string) {
		t.Helper()
		sitetest.Eventually(t, "the schedule is from "+want, func() bool {
			s, found := r.d.opened.Store.Schedules().Find("h")
			return found && s.Tree == want
		})
	}
	r.publish(&events.TreeScheduleSet{Pool: "vms", Path: "/other", Name: "h", Settings: hourly(1).Settings})
	if scheduler.Running() {
		t.Error("a directory without schedules has a goroutine")
	}
	r.publish(&events.TreeScheduleSet{Pool: "vms", Path: "/", Name: "h", Settings: hourly(1).Settings})
	from("vms/...")
	r.refused(fault.Busy, "schedule remove vms/... h", api.ScheduleRemove, api.ScheduleRequest{Name: "h"})
	own := hourly(5)
	own.Replace = true
	r.do(api.ScheduleCreate, own)
	r.roundsAt("2026-05-01 11:00", "2026-05-01 12:00")
	r.has("a", "h-20260501T110000Z h-20260501T120000Z")
	r.do(api.ScheduleRemove, api.ScheduleRequest{Name: "h"})
	from("vms/...")
	r.roundsAt("2026-05-01 12:00")
	r.publish(&events.TreeScheduleRemoved{Pool: "vms", Path: "/", Name: "h"})
	sitetest.Eventually(t, "the goroutine ends", func() bool { return !scheduler.Running() })
	r.roundsAt("2026-05-01 13:00")
	r.has("a", "h-20260501T120000Z")
}

func TestRestoreLeavesSchedulesAlone(t *testing.T) {
	r := newScheduleRig(t)
	r.keepHistory()
	r.do(api.ScheduleCreate, hourly(2))
	r.put("a", 0, 1)
	r.roundsAt("2026-05-01 11:00")
	r.put("a", 0, 2)
	then, content := r.now(), r.content("a")
	r.put("a", 0, 3)
	r.roundsAt("2026-05-01 12:00")
	r.restore(then)
	if !slices.Equal(r.content("a"), content) {
		t.Error("the image was not restored")
	}
	r.roundsAt("2026-05-01 12:01", "2026-05-01 13:00")
	r.has("a", "h-20260501T120000Z h-20260501T130000Z")
}

func TestReturnedPrimaryIsOverdueOnlyWhenDue(t *testing.T) {
	r := newScheduleRig(t)
	r.do(api.ScheduleCreate, hourly(2))
	r.roundsAt("2026-05-01 11:00")
	now := time.Date(2026, 5, 1, 11, 58, 0, 0, time.UTC) // the directory's own scheduler stays at 11:00
	returned := scheduler.New(scheduler.Config{
		Copy: r.d.opened.Copy, Backups: r.d.backups, Now: func() time.Time { return now },
		Trees:    func() map[string]events.TreeScheduleSet { return nil },
		Replaced: func() (may, is bool) { return true, true },
	})
	for _, due := range []bool{false, true} {
		now = now.Add(time.Minute)
		returned.Round(t.Context())
		if got := returned.Describe()[0]; got.Overdue != due || (got.Error != "") != due {
			t.Errorf("at %s: %+v", now, got)
		}
	}
}

// A former primary that awaits its resync must not stop the schedules of a primary that restarts.
func TestDivergedReplicaIsNoOtherPrimary(t *testing.T) {
	t.Parallel()
	p := newPeerCopies(nil)
	p.splits["level"], p.splits["diverged"] = nil, &api.Split{Peer: "north"}
	if p.hasPrimary() {
		t.Error("a replica counts as a primary")
	}
	p.splits["promoted"] = &api.Split{Peer: "west", Theirs: api.SplitSide{Primary: true}}
	if !p.hasPrimary() {
		t.Error("the other primary is not found")
	}
}
