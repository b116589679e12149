//go:build medium || long

package devices_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
	"tidemark/internal/volume"
)

// volumes is a site with the pool "v", and a driver's way to it.
type volumes struct {
	*volume.Site
	t    *testing.T
	nc   *nats.Conn
	site *harness.Site
	key  harness.Invited // zero if the site requires none
}

// startVolumes starts a site that requires keys. Its log shows whether the driver's key lacks a right.
func startVolumes(t *testing.T, flags ...string) volumes {
	return startVolumesAt(t, harness.NewSite(t, "east", append(flags, "--auth")...))
}

// startVolumesAt starts a site that requires keys.
func startVolumesAt(t *testing.T, s *harness.Site) volumes {
	s.Creds = s.Data() + "/operator.nk"
	s.Start()
	s.EnsurePool("v")
	key := s.Invite(t, "driver")
	nc, err := key.Connect(t, s)
	if err != nil {
		t.Fatal(err)
	}
	return volumes{volume.NewSite(nc), t, nc, s, key}
}

// volumesAt is for a site that requires no key.
func volumesAt(t *testing.T, s *harness.Site, options ...nats.Option) volumes {
	nc, err := nats.Connect(s.URL(), append(options, nats.NoReconnect(), nats.Timeout(harness.WaitTimeout), bus.Reporting(slog.New(slog.DiscardHandler)))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	return volumes{Site: volume.NewSite(nc), t: t, nc: nc, site: s}
}

// options parses options that are written as KEY=VALUE.
func (v volumes) options(given ...string) volume.Options {
	v.t.Helper()
	o, err := volume.ParseOptions(optionMap(append([]string{"pool=v"}, given...)))
	v.is("", err)
	return o
}

func optionMap(given []string) map[string]string {
	all := map[string]string{}
	for _, one := range given {
		key, value, _ := strings.Cut(one, "=")
		all[key] = value
	}
	return all
}

// is fails the test unless err has a code; "" stands for no error.
func (v volumes) is(code fault.Code, err error) {
	v.t.Helper()
	if fault.CodeOf(err) != code {
		v.t.Fatalf("the error has the code %q, want %q: %v", fault.CodeOf(err), code, err)
	}
}

func (v volumes) create(name string, options ...string) volume.ID {
	v.t.Helper()
	made, err := v.Create(v.t.Context(), name, v.options(options...))
	v.is("", err)
	return made.ID
}

func (v volumes) snapshot(id volume.ID, name string) volume.SnapshotID {
	v.t.Helper()
	made, err := v.CreateSnapshot(v.t.Context(), id, name)
	v.is("", err)
	return made.ID
}

func (v volumes) delete(id volume.ID) {
	v.t.Helper()
	v.awaitClosed(id)
	v.is("", v.Delete(v.t.Context(), id))
}

func (v volumes) write(id volume.ID, offset uint64, text string) {
	v.t.Helper()
	disk := v.site.Dial(string(id))
	v.is("", errors.Join(disk.WriteAt(v.t.Context(), []byte(text), offset, true), disk.Close(v.t.Context())))
}

func (v volumes) has(id volume.ID, offset uint64, text string) {
	v.t.Helper()
	disk, got := v.site.Dial(string(id)), make([]byte, len(text))
	v.is("", errors.Join(disk.ReadAt(v.t.Context(), got, offset), disk.Close(v.t.Context())))
	if string(got) != text {
		v.t.Fatalf("%s has %q, want %q", id, got, text)
	}
}

// awaitClosed waits until the site has noticed that the test's sessions have ended.
func (v volumes) awaitClosed(id volume.ID) {
	v.t.Helper()
	name, err := events.ParseImage(string(id))
	v.is("", err)
	d, err := api.DirectoryResolve.Call(v.t.Context(), api.ToSite(v.nc), name.DirectoryName)
	v.is("", err)
	harness.AwaitEvery(v.t, harness.FastPoll, harness.WaitTimeout, "the sessions of "+string(id), func() error {
		open, err := api.SessionList.Call(v.t.Context(), api.ToHost(v.nc, d.ID), api.Nothing{})
		return errors.Join(err, harness.Unless(len(open) == 0, "%v", open))
	})
}

// awaitDirectories waits until the site has exactly these directories.
func (v volumes) awaitDirectories(want ...string) {
	v.t.Helper()
	harness.Await(v.t, harness.WaitTimeout, "the directories", func() error {
		var got []string
		for _, d := range harness.Query[[]struct{ Name string }](v.site, "dir", "list", "v") {
			got = append(got, d.Name)
		}
		return harness.Unless(slices.Equal(got, want), "%q, want %q", got, want)
	})
}

func TestSnapshotsOutlastTheirVolume(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	vault := harness.NewVault(t)
	v, ctx := startVolumes(t, vault.Flag()), t.Context()
	v.site.Must(harness.InVault("init")...)
	id := v.create("db", "size=4M", "history=1h", "schedule=52w", "keep-last=3", "masters=1")
	if again, err := v.Create(ctx, "db", v.options("size=8M")); err != nil || again.ID != id || again.Size != 4<<20 {
		t.Fatalf("created again: %+v, %v", again, err)
	}
	if h := harness.Query[api.RetainedHistory](v.site, "history", "v/volumes/db"); h.KeepSeconds != 3600 {
		t.Errorf("the history: %+v", h)
	}
	v.write(id, 0, "monday")
	monday := v.snapshot(id, "monday")
	v.write(id, 0, "friday")
	v.site.Must("schedule", "run", "v/volumes/db", "volume")
	v.site.Must(harness.InVault("create", "v/volumes/db", "--wait")...)
	twin := v.create("twin", "from="+string(id))
	backedUp := v.create("backed-up", "size=1M", "schedule=52w", "backup=vault", "backup-keep-last=2")
	v.site.Must("schedule", "run", "v/volumes/backed-up", "volume")
	harness.Await(t, harness.WaitTimeout, "the schedule backs up", func() error {
		return harness.Unless(len(harness.Query[[]any](v.site, harness.InVault("list")...)) == 2, "not yet")
	})
	v.delete(backedUp)
	v.has(twin, 0, "friday")
	if all, err := v.Snapshots(ctx, ""); err != nil || len(all) != 3 || v.snapshot(id, "monday") != monday {
		t.Fatalf("the snapshots: %+v, %v", all, err)
	}

	disk := v.site.Dial(string(id))
	v.is(fault.Busy, v.Delete(ctx, id))
	harness.HangUp(disk)
	v.delete(id)
	_, err := v.Get(ctx, id)
	v.is(fault.NotFound, err)
	if all, err := v.List(ctx, "v"); err != nil || len(all) != 1 || all[0].ID != twin || all[0].From != string(id) {
		t.Errorf("the volumes: %+v, %v", all, err)
	}
	if all, err := v.Snapshots(ctx, id); err != nil || len(all) != 1 || all[0].ID != monday {
		t.Errorf("the snapshots of the deleted volume: %+v, %v", all, err)
	}
	if all := harness.Query[[]api.Schedule](v.site, "schedule", "list"); len(all) != 0 {
		t.Errorf("schedules stay: %+v", all)
	}

	// The name is free, even for a larger volume from the old one's snapshot.
	_, err = v.Create(ctx, "db", v.options("from="+string(monday), "size=1M"))
	if !errors.Is(err, volume.ErrSize) {
		t.Errorf("a volume smaller than its source: %v", err)
	}
	v.create("db", "from="+string(monday), "size=8M")
	v.has(id, 0, "monday")
	v.has(id, 6<<20, "\x00")
	_, err = v.CreateSnapshot(ctx, id, "monday")
	v.is(fault.Exists, err)
	for _, size := range []uint64{9<<20 - 1, 1 << 20} {
		if grown, err := v.Expand(ctx, id, size); err != nil || grown.Size != 9<<20 {
			t.Errorf("expanded to %d: %+v, %v", size, grown, err)
		}
	}
	v.delete(id)
	v.is("", v.DeleteSnapshot(ctx, monday))
	v.awaitDirectories("v/volumes/twin")
	v.has(twin, 0, "friday")
	v.is("", errors.Join(v.DeleteSnapshot(ctx, monday), v.Delete(ctx, id), v.Delete(ctx, "no id"), v.DeleteSnapshot(ctx, "no id")))
	if free, err := v.Capacity(ctx); err != nil || free == 0 {
		t.Errorf("the capacity: %d, %v", free, err)
	}
}

func TestDriversRemoveOnlyWhatTheyMade(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	v, ctx := startVolumes(t), t.Context()
	v.site.CreateImage("v/volumes/foreign/disk", "1M")
	_, err := v.Create(ctx, "foreign", v.options())
	v.is(fault.Exists, err)
	v.is("", v.Delete(ctx, "v/volumes/foreign/disk"))
	v.site.Must("image", "info", "v/volumes/foreign/disk")

	v.site.Must("schedule", "create", "v/volumes/...", "all", "--every", "52w")
	for name, command := range map[string]string{
		"image": "image create v/volumes/image/notes --size 1M", "mark": "mark v/volumes/mark here", "snapshot": "snap create v/volumes/snapshot@mine",
		"schedule": "schedule create v/volumes/schedule mine --every 52w", "tree": "schedule run v/volumes/tree all",
	} {
		id := v.create(name, "size=1M", "history=1h")
		harness.Await(t, harness.WaitTimeout, command, func() error { // a tree's schedule takes a moment to arrive
			_, err := harness.Try[any](v.site, strings.Fields(command)...)
			return err
		})
		v.delete(id)
	}
	// A creation that can never succeed leaves nothing.
	for option, code := range map[string]fault.Code{"masters=5": fault.Usage, "from=v/volumes/image/disk@none": fault.NotFound, "pool=none": fault.NotFound} {
		_, err := v.Create(ctx, "failed", v.options(option))
		v.is(code, err)
	}
	v.awaitDirectories("v/volumes/foreign", "v/volumes/image", "v/volumes/mark", "v/volumes/schedule", "v/volumes/snapshot")
}

func TestAGroupKeepsItsScheduleUntilItsLastVolume(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	v, ctx := startVolumes(t), t.Context()
	data := v.create("data", "group=shop", "size=1M", "schedule=52w")
	v.write(data, 0, "rows")
	log := v.create("log", "group=shop", "schedule=52w", "from="+string(data), "shared=true")
	v.has(log, 0, "rows")
	if got, err := v.Get(ctx, log); err != nil || !got.Shared || got.Name != "log" {
		t.Errorf("the clone: %+v, %v", got, err)
	}
	taken := harness.Query[api.ScheduleResult](v.site, "schedule", "run", "v/groups/shop", "volume").Snapshot

	g := harness.StartGateway(t, []string{v.site.URL()}, "--creds", v.key.Commands.Creds, "--name", "node-1")
	disk := g.Dial(string(data))
	defer harness.HangUp(disk)
	v.is("", disk.WriteAt(ctx, []byte("more"), 0, true))
	if all, err := v.Holders(ctx, data); err != nil || len(all) != 1 || all[0].Name != "node-1" || !all[0].Connected || !all[0].Writes {
		t.Fatalf("the holders: %+v, %v", all, err)
	}
	g.Kill()
	v.is(fault.Busy, v.Delete(ctx, data))
	v.is("", errors.Join(v.Evict(ctx, data, "node-1"), v.Evict(ctx, data, "node-1"), v.Delete(ctx, data)))

	if all := harness.Query[[]api.Schedule](v.site, "schedule", "list"); len(all) != 1 || all[0].LastSnapshot != taken {
		t.Errorf("the schedules: %+v", all)
	}
	v.site.CreateImage("v/groups/shop/notes", "1M")
	v.delete(log)
	if all := harness.Query[[]api.Schedule](v.site, "schedule", "list"); len(all) != 0 {
		t.Errorf("without volumes, the schedules: %+v", all)
	}
	v.site.Must("image", "remove", "v/groups/shop/notes")
	v.is("", v.Delete(ctx, log))
	v.awaitDirectories()
}

// A snapshot of the directory also includes the deleted volume of the same name.
func TestASnapshotMeansTheVolumeOfItsTime(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	v, ctx := startVolumes(t), t.Context()
	id := v.create("db", "size=1M")
	v.write(id, 0, "monday")
	monday := v.snapshot(id, "monday")
	v.delete(id)
	v.create("db", "from="+string(monday), "schedule=52w")
	v.write(id, 0, "friday")
	friday := volume.SnapshotID(string(id) + "@" + harness.Query[api.ScheduleResult](v.site, "schedule", "run", "v/volumes/db", "volume").Snapshot)
	v.has(v.create("new", "from="+string(friday)), 0, "friday")
	v.has(v.create("old", "from="+string(monday)), 0, "monday")
	if all, err := v.Snapshots(ctx, id); err != nil || len(all) != 2 {
		t.Errorf("the snapshots: %+v, %v", all, err)
	}

	v.site.Must("snap", "create", "v/volumes/db@both")
	both := volume.SnapshotID(id + "@both")
	v.is("", v.DeleteSnapshot(ctx, both))
	_, err := v.GetSnapshot(ctx, both)
	v.is(fault.NotFound, err)
}

func TestDeletingAVolumeSparesTheBackupOfItsGroup(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	v, ctx := startVolumes(t, harness.NewVault(t).Flag()), t.Context()
	v.site.Must(harness.InVault("init")...)
	data, log := v.create("data", "group=shop", "size=1M"), v.create("log", "group=shop", "size=1M")
	v.write(data, 0, "rows")
	v.write(log, 0, "changes")
	v.awaitClosed(log)
	v.site.Must(harness.InVault("create", "v/groups/shop", "--bandwidth", "1")...)
	if err := v.Delete(ctx, log); fault.CodeOf(err) != fault.Busy || !harness.Contains(err.Error(), "has read it") {
		t.Fatalf("during the backup: %v", err)
	}
	v.site.Must("job", "limit", "v/groups/shop", "0")
	v.site.Must("job", "wait", "v/groups/shop")
	v.is("", v.Delete(ctx, log))
	if left := harness.Query[[]api.Image](v.site, "image", "list", "v/groups/shop"); len(left) != 1 {
		t.Errorf("the images: %+v", left)
	}
}

func TestDeletingAVolumeEndsItsCopy(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	v := startVolumes(t)
	source := v.create("source", "group=shop", "size=8M")
	v.write(source, 0, strings.Repeat("rows", 2<<20))
	from, err := events.ParseImage(string(v.snapshot(source, "s")))
	v.is("", err)
	// This is a creation whose caller has given up, but slow enough to be met.
	to := events.ImageName{DirectoryName: from.DirectoryName, Image: "slow~new-00"}
	err = api.CloneImage.Do(t.Context(), api.ToSite(v.nc), api.CloneImageRequest{From: from, To: to, Bandwidth: 4096})
	v.is("", err)
	images := func() int { return len(harness.Query[[]api.Image](v.site, "image", "list", "v/groups/shop")) }
	harness.Await(t, harness.WaitTimeout, "the copy begins", func() error { return harness.Unless(images() == 2, "it has no image") })
	if all, err := v.List(t.Context(), ""); err != nil || len(all) != 1 {
		t.Errorf("the volumes: %+v, %v", all, err)
	}
	if v.is("", v.Delete(t.Context(), "v/groups/shop/slow")); images() != 1 {
		t.Error("the copy stays")
	}
}

func TestVolumeIDsAreValidAtAReplica(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west := harness.StartSite(t, "east"), harness.StartSite(t, "west")
	east.EnsurePool("v")
	west.EnsurePool("v")
	harness.Peers(t, "v", east, west)
	atEast, atWest, ctx := volumesAt(t, east), volumesAt(t, west), t.Context()
	id := atEast.create("db", "size=1M", "fs=ext4")
	atEast.write(id, 0, "rows")
	snapshot := atEast.snapshot(id, "s")
	west.Must("mirror", "add", "v/volumes/...")
	harness.AwaitLevel(t, east, west, "v/volumes/db")
	if got, err := atWest.Get(ctx, id); err != nil || got.FileSystem != volume.Ext4 {
		t.Errorf("at the replica: %+v, %v", got, err)
	}
	atWest.is(fault.NotPrimary, atWest.Delete(ctx, id))
	atWest.is(fault.NotPrimary, atWest.DeleteSnapshot(ctx, snapshot))
	atWest.has(atWest.create("drill", "from="+string(snapshot)), 0, "rows")
	west.Must("mirror", "set", "v/volumes/db", "--retain", "7d")
	east.Must("mirror", "demote", "v/volumes/db")
	west.Promote("v/volumes/db")
	_, err := atWest.Expand(ctx, id, 2<<20)
	atWest.is("", errors.Join(err, atWest.DeleteSnapshot(ctx, snapshot)))
	atWest.delete(id)
	atWest.awaitDirectories("v/volumes/db", "v/volumes/drill") // the first for what it retains
}

// A draft without the snapshot that it was made from is of an earlier time, or of an earlier volume of that name.
func TestAnOutdatedCloneIsNotResumed(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	v := startVolumes(t)
	source := v.create("source", "size=1M")
	v.write(source, 0, "monday")
	clone := v.create("clone", "from="+string(source))
	sum := sha256.Sum256([]byte("0 false " + source))
	v.site.Must("image", "rename", string(clone), fmt.Sprintf("disk~new-%x", sum[:10]))
	v.write(source, 0, "friday")
	v.has(v.create("clone", "from="+string(source)), 0, "friday")
	if all := harness.Query[[]api.Image](v.site, "image", "list", "v/volumes/clone"); len(all) != 1 {
		t.Errorf("the images: %+v", all)
	}
}

// dyingDialer makes a connection that ends when its process would send one more request than it has left.
type dyingDialer struct{ requests atomic.Int64 }

func (d *dyingDialer) Dial(network, address string) (net.Conn, error) {
	conn, err := net.Dial(network, address)
	return dyingConn{conn, d}, err
}

type dyingConn struct {
	net.Conn
	dialer *dyingDialer
}

func (c dyingConn) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte("PUB tidemark.api.")) && c.dialer.requests.Add(-1) < 0 {
		return 0, errors.Join(net.ErrClosed, c.Close())
	}
	return c.Conn.Write(p)
}

// TestVolumeCallsSurviveAKillAtEachRequest kills each call before its first request, then its second, and so on, and
// checks what one more call makes of that.
func TestVolumeCallsSurviveAKillAtEachRequest(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := harness.StartSite(t, "east")
	s.EnsurePool("v")
	v := volumesAt(t, s)
	source := v.create("source", "size=1M")
	for requests, killed := 0, true; killed; requests++ {
		killed = false
		twice := func(call func(context.Context, volumes) error) {
			t.Helper()
			dialer := &dyingDialer{}
			dialer.requests.Store(int64(requests))
			ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
			defer cancel()
			if call(ctx, volumesAt(t, s, nats.SetCustomDialer(dialer), nats.ClosedHandler(func(*nats.Conn) { cancel() }))) != nil {
				killed = true
			}
			v.is("", call(t.Context(), v))
		}
		var made volume.Volume
		create := func(name string, options ...string) func(context.Context, volumes) error {
			return func(ctx context.Context, at volumes) (err error) {
				made, err = at.Create(ctx, fmt.Sprint(name, requests), v.options(options...))
				return err
			}
		}
		twice(create("empty", "size=1M"))
		twice(func(ctx context.Context, at volumes) error { return at.Delete(ctx, made.ID) })
		rows := fmt.Sprint("rows", requests)
		v.write(source, 0, rows)
		twice(create("clone", "from="+string(source), "size=2M", "schedule=52w"))
		var snapshot volume.Snapshot
		twice(func(ctx context.Context, at volumes) (err error) {
			snapshot, err = at.CreateSnapshot(ctx, made.ID, "s")
			return err
		})
		v.has(made.ID, 0, rows)
		schedules := harness.Query[[]api.Schedule](s, "schedule", "list", "v/volumes/"+made.Name)
		if made.Size != 2<<20 || len(schedules) != 1 || schedules[0].EverySeconds != 52*7*24*3600 {
			t.Fatalf("after %d requests: %+v with %+v", requests, made, schedules)
		}
		v.awaitClosed(made.ID)
		twice(func(ctx context.Context, at volumes) error { return at.Delete(ctx, made.ID) })
		twice(func(ctx context.Context, at volumes) error { return at.DeleteSnapshot(ctx, snapshot.ID) })
	}
	v.awaitDirectories("v/volumes/source")
	if left := harness.Query[[]api.Snapshot](s, "snap", "list", string(source)); len(left) != 0 {
		t.Errorf("the source keeps %+v", left)
	}
}
