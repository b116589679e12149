package journal

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/freezer"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

// freezeRig is an owner of the images a and b, whose freezer the test replaces.
type freezeRig struct {
	*jobRig
	freezer atomic.Pointer[freezer.Func]
}

func newFreezeRig(t *testing.T) *freezeRig {
	t.Helper()
	t.Parallel()
	r := &freezeRig{jobRig: &jobRig{t: t, at: sitetest.Start(t, "east")}}
	r.open()
	create(t, r.d, "a", piece)
	create(t, r.d, "b", piece)
	r.freezeBy(func(_ context.Context, images []string, _ func(), _ <-chan struct{}) error {
		t.Errorf("%q are frozen for nothing", images)
		return errors.New("unexpected")
	})
	return r
}

func (r *freezeRig) open() {
	r.t.Helper()
	r.s, r.stop = with(r.t, r.at, func(d *Deps) {
		d.now = func() time.Time { return time.Unix(1800, 0) }
		d.Freezer = func(ctx context.Context, images []string, frozen func(), thaw <-chan struct{}) error {
			return (*r.freezer.Load())(ctx, images, frozen, thaw)
		}
	})
	r.d = acquire(r.t, r.s)
}

func (r *freezeRig) freezeBy(f freezer.Func) { r.freezer.Store(&f) }

// holding returns a freezer that calls before, freezes, and returns result at the thaw.
func holding(before func(images []string), result error) freezer.Func {
	return func(_ context.Context, images []string, frozen func(), thaw <-chan struct{}) error {
		if before != nil {
			before(images)
		}
		frozen()
		<-thaw
		return result
	}
}

func refusing(context.Context, []string, func(), <-chan struct{}) error {
	return errors.New("no agent")
}

func frozenSnapshot(image, name string) api.SnapCreateRequest {
	return api.SnapCreateRequest{Image: image, Snapshot: name, Freeze: true}
}

// lists demands the directory's snapshots. A star follows those that are frozen.
func (r *freezeRig) lists(want string) {
	r.t.Helper()
	var got []string
	for _, s := range must(r.t, r.at, r.d, api.SnapList, api.ImageRequest{}) {
		got = append(got, s.Image+"@"+s.Snapshot+map[bool]string{true: "*"}[s.Frozen])
	}
	if strings.Join(got, " ") != want {
		r.t.Fatalf("the snapshots are %q, want %q", got, want)
	}
}

func TestFrozenSnapshotIsRecorded(t *testing.T) {
	r := newFreezeRig(t)
	r.snap("a", "plain")
	guest := r.guest("a")
	r.do(api.SnapCreate, frozenSnapshot("b", "idle"))
	reader := r.guest("b@idle")
	r.refused(fault.Exists, "plain", api.SnapCreate, frozenSnapshot("", "plain"))
	r.freezeBy(holding(func(images []string) {
		if !slices.Equal(images, []string{"vms/prod/a"}) {
			t.Errorf("%q are frozen", images)
		}
	}, nil))
	if made := must(t, r.at, r.d, api.SnapCreate, frozenSnapshot("", "all")); len(made) != 2 || !made[0].Frozen || !made[1].Frozen {
		t.Errorf("the reply is %+v", made)
	}
	r.do(api.SnapRename, api.SnapRenameRequest{Image: "a", Snapshot: "all", NewName: "kept"})
	const want = "a@plain a@kept* b@idle* b@all*"
	r.lists(want)
	wantNil(t, reader.Close(t.Context()))
	r.leaves(guest)
	r.stop()
	r.open()
	r.lists(want)

	outline, err := r.d.opened.Store.Outline()
	wantNil(t, err)
	for _, s := range outline.Snapshots {
		if s.Frozen {
			t.Errorf("a copy that lacks the flag would differ in %+v", s)
		}
	}
}

func TestFreezeThatFailsLeavesNoSnapshot(t *testing.T) {
	r := newFreezeRig(t)
	r.guest("a")
	r.freezeBy(refusing)
	r.refused(fault.Busy, "cannot freeze: node "+r.at.Node.Name+": no agent", api.SnapCreate, frozenSnapshot("", "s"))
	r.freezeBy(holding(nil, errors.New("the guest has rebooted")))
	r.refused(fault.Busy, "the guest has rebooted; the snapshot is removed again", api.SnapCreate, frozenSnapshot("", "s"))
	r.lists("")
	for _, meanwhile := range []func([]string){
		func([]string) { _ = open(t, r.s, "vms/prod/b").Close(t.Context()) },
		func([]string) { create(t, r.d, "c", piece) },
	} {
		r.freezeBy(holding(meanwhile, nil))
		r.refused(fault.Busy, "an image was created or opened meanwhile", api.SnapCreate, frozenSnapshot("", "s"))
	}
	r.freezeBy(holding(nil, nil))
	r.do(api.SnapCreate, frozenSnapshot("", "s"))
	r.lists("a@s* b@s* c@s*")
}

func TestNoFreezeWithASoftMaster(t *testing.T) {
	r := newFreezeRig(t)
	r.guest("a")
	r.s.overrides.evolveCluster(r.d.dir.ID, &events.ClusterConfigured{Masters: 1, SoftMaster: "n3"})
	r.refused(fault.Busy, "the soft master at n3", api.SnapCreate, frozenSnapshot("", "s"))
	r.lists("")
}

func TestScheduleTakesItsSnapshotUnfrozenAndWarns(t *testing.T) {
	r := newFreezeRig(t)
	guest := r.guest("a")
	schedule := hourly(1)
	schedule.Settings.Freeze = true
	r.do(api.ScheduleCreate, schedule)
	r.do(api.ScheduleRun, api.ScheduleRequest{Name: "h", DryRun: true})
	for _, c := range []struct {
		freezer freezer.Func
		why     string
	}{{refusing, "no agent"}, {holding(nil, errors.New("rebooted")), "rebooted"}, {holding(nil, nil), ""}} {
		r.freezeBy(c.freezer)
		result := must(t, r.at, r.d, api.ScheduleRun, api.ScheduleRequest{Name: "h"})
		name := result.Snapshot + map[bool]string{true: "*"}[c.why == ""]
		r.lists("a@" + name + " b@" + name)
		warns := slices.ContainsFunc(overview.RowOfStatus(api.ReportedStatus{Status: r.d.localStatus()}).Warnings(),
			func(w overview.Warning) bool { return w.Condition == condition.SnapshotUnfrozen })
		if warns != (c.why != "") || !strings.Contains(result.Unfrozen, c.why) {
			t.Errorf("%q: the status warns: %v, and the result is %+v", c.why, warns, result)
		}
	}
	r.leaves(guest)
	r.stop()
	told := slices.DeleteFunc(notes(t, r.at), func(n events.LifecycleNoted) bool { return n.What != events.FreezeFailed })
	if len(told) != 2 {
		t.Errorf("the events are %+v", told)
	}
}

func TestNoFreezeOfAnImageThatItsWriterHasNotClosed(t *testing.T) {
	r := newFreezeRig(t)
	const refusal = "a writer has not closed vms/prod/a"
	writing := func(image string) *nbdclient.Conn {
		guest := r.guest(image)
		wantNil(t, guest.WriteAt(t.Context(), []byte("mounted"), 0, true))
		return guest
	}
	vanish := func(guest *nbdclient.Conn) {
		ended, end := context.WithCancel(t.Context())
		end()
		_ = guest.Close(ended) // without DISC
		sitetest.Eventually(t, "the session has ended", func() bool { return len(r.d.sessions.Keys()) == 0 })
	}
	vanish(writing("a"))
	r.leaves(r.guest("a")) // one that only reads proves nothing
	r.refused(fault.Busy, refusal, api.SnapCreate, frozenSnapshot("", "s"))
	r.leaves(writing("a"))
	vanish(r.guest("a"))
	r.do(api.SnapCreate, frozenSnapshot("", "closed"))

	source := writing("a")
	r.do(api.ClientHandOver, api.ImageRequest{Image: "a"})
	vanish(source)
	r.refused(fault.Busy, refusal, api.SnapCreate, frozenSnapshot("", "s"))
	source = writing("a")
	r.do(api.ClientHandOver, api.ImageRequest{Image: "a"})
	wantNil(t, writing("a").Close(t.Context()))
	vanish(source)
	r.do(api.SnapCreate, frozenSnapshot("a", "moved"))

	r.leaves(writing("b"))
	writing("a")
	r.stop()
	r.open()
	r.refused(fault.Busy, refusal, api.SnapCreate, frozenSnapshot("", "s"))
	r.do(api.SnapCreate, frozenSnapshot("b", "idle"))
	r.do(api.ClientClearImage, api.ImageRequest{Image: "a"})
	r.do(api.SnapCreate, frozenSnapshot("a", "cleared"))
	r.lists("a@closed* a@moved* a@cleared* b@closed* b@idle*")
}

func TestMarkOfAnUnclosedImageGoesWithTheImage(t *testing.T) {
	r := newFreezeRig(t)
	for _, image := range []string{"a", "b"} {
		wantNil(t, r.guest(image).WriteAt(t.Context(), []byte("mounted"), 0, true))
	}
	r.stop()
	r.open()
	r.do(api.ImageRemove, api.ImageRequest{Image: "a"})
	r.do(api.SnapCreate, snapRequest("b", "s")) // the store may apply a removal only after its reply
	if marks, err := filepath.Glob(filepath.Join(r.d.dir.Folder(), "unclosed-*")); len(marks) != 1 {
		t.Errorf("the marks are %q, %v", marks, err)
	}
	r.refused(fault.Busy, "a writer has not closed vms/prod/b", api.SnapCreate, frozenSnapshot("", "f"))
}

func TestMarksAreRestoredWithTheFolder(t *testing.T) {
	r := newFreezeRig(t)
	wantNil(t, r.guest("a").WriteAt(t.Context(), []byte("vanishes"), 0, true))
	r.stop()
	r.open()
	wantNil(t, r.guest("b").WriteAt(t.Context(), []byte("stays"), 0, true))
	conn, _, err := attachBare(t, r.at, r.d, 1, clientproto.Protocol)
	wantNil(t, err)
	defer conn.Close()
	folder, moved := r.d.dir.Folder(), r.d.dir.Folder()+"~"
	wantNil(t, r.d.opened.Applier.Drain(t.Context()))
	_, err = r.d.opened.Store.Checkpoint(t.Context()) // one of new files would fail without the folder
	wantNil(t, err, os.Rename(folder, moved))
	_, err = r.d.opened.Store.HeldFiles().Restore()
	wantNil(t, err)
	for _, name := range []string{"answering", "unclosed-1", "unclosed-2"} {
		want, err := os.ReadFile(filepath.Join(moved, name))
		wantNil(t, err)
		if got, err := os.ReadFile(filepath.Join(folder, name)); err != nil || string(got) != string(want) {
			t.Errorf("%s has %q, not %q: %v", name, got, want, err)
		}
	}
}

// A new schedule takes over the snapshots of its name, so only the reason of the warning changes.
func TestReasonOfAFailedFreezeGoesWithItsSchedule(t *testing.T) {
	r := newFreezeRig(t)
	r.guest("a")
	r.freezeBy(refusing)
	schedule := hourly(1)
	schedule.Settings.Freeze = true
	r.do(api.ScheduleCreate, schedule)
	r.do(api.ScheduleRun, api.ScheduleRequest{Name: "h"})
	r.do(api.ScheduleRemove, api.ScheduleRequest{Name: "h"})
	r.do(api.ScheduleCreate, schedule)
	if why := r.d.localStatus().Schedules[0].Unfrozen; why != "no freeze was confirmed for it" {
		t.Errorf("the reason is %q", why)
	}
}

func TestNoFreezeOfAnImageWithSeveralClients(t *testing.T) {
	r := newFreezeRig(t)
	r.guest("a")
	r.guest("a")
	r.refused(fault.Busy, "vms/prod/a has several NBD clients", api.SnapCreate, frozenSnapshot("", "s"))
}

func TestScheduleWarnsOfASnapshotThatNoRunHasReported(t *testing.T) {
	r := newFreezeRig(t)
	schedule := hourly(1)
	schedule.Settings.Freeze = true
	r.do(api.ScheduleCreate, schedule)
	for why, f := range map[string]freezer.Func{"no freeze was confirmed for it": refusing, "": holding(nil, nil)} {
		r.guest("b")
		r.freezeBy(f)
		r.do(api.ScheduleRun, api.ScheduleRequest{Name: "h"})
		r.stop()
		r.open()
		if got := r.d.localStatus().Schedules[0].Unfrozen; got != why {
			t.Errorf("after a restart: %q, want %q", got, why)
		}
	}
}

func TestScheduleThawsBeforeTheStoreHasItsSnapshot(t *testing.T) {
	r := newFreezeRig(t)
	r.guest("a")
	schedule := hourly(1)
	schedule.Settings.Freeze = true
	r.do(api.ScheduleCreate, schedule)
	r.freezeBy(func(ctx context.Context, _ []string, frozen func(), thaw <-chan struct{}) error {
		_, resume := r.d.opened.Store.PauseApply()
		defer resume()
		frozen()
		select {
		case <-thaw:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	})
	name := must(t, r.at, r.d, api.ScheduleRun, api.ScheduleRequest{Name: "h"}).Snapshot
	r.lists("a@" + name + "* b@" + name + "*")
}

func TestNoFreezeOfANameThatMeansTwoImages(t *testing.T) {
	r := newFreezeRig(t)
	r.guest("a")
	r.guest("b")
	r.do(api.ImageRename, api.ImageNameRequest{Image: "a", NewName: "old"})
	r.do(api.ImageRename, api.ImageNameRequest{Image: "b", NewName: "a"})
	r.refused(fault.Busy, "two images", api.SnapCreate, frozenSnapshot("a", "s"))
}
