//go:build medium || long

package devices_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/volume"
	"tidemark/services/journal"
)

func (v volumes) hasImages(dir, want string) {
	v.t.Helper()
	if got := strings.Join(v.site.ImageNames(dir), " "); got != want {
		v.t.Fatalf("%s has %q, want %q", dir, got, want)
	}
}

func TestASnapshotOfTheLiveVolumeComesFirst(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	v, ctx := startVolumes(t), t.Context()
	id := v.create("db", "size=1M")
	v.write(id, 0, "week 1")
	monday := v.snapshot(id, "monday")
	from := "from=" + string(monday)
	sum := sha256.Sum256([]byte("0 false " + monday))
	v.site.Must("image", "rename", string(v.create("interrupted", from)), fmt.Sprintf("disk~new-%x", sum[:10]))
	v.delete(id)
	v.write(v.create("db", from), 0, "week 2")
	v.site.Must("snap", "create", string(monday))
	v.has(v.create("live", from), 0, "week 2")
	v.has(v.create("interrupted", from), 0, "week 2")
	v.is(fault.Busy, v.DeleteSnapshot(ctx, monday))
	v.delete(id)
	v.has(v.create("latest", from), 0, "week 2")
	v.site.Must("snap", "rename", string(id)+"~deleted-2@monday", "second")
	v.has(v.create("first", from), 0, "week 1")
	v.is("", v.DeleteSnapshot(ctx, monday))
	v.hasImages("v/volumes/db", "disk~deleted-2")
}

func TestNoDriverRemovesTheHistoryOfARemovedImage(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	v, ctx := startVolumes(t), t.Context()
	for dir, options := range map[string][]string{"v/volumes/db": {"size=1M"}, "v/groups/shop": {"size=1M", "group=shop"}} {
		id := v.create("db", options...)
		earlier := v.snapshot(id, "earlier")
		v.delete(id)
		v.write(v.create("db", append(options, "history=24h", "schedule=52w")...), 0, "rows")
		before := v.status(dir).Position.Position.String()
		v.awaitClosed(id)
		v.site.Must("image", "remove", string(id))

		_, err := v.Get(ctx, id)
		v.is(fault.NotFound, err)
		v.is("", errors.Join(v.FinishDeletions(ctx, "v"), v.Delete(ctx, id), v.DeleteSnapshot(ctx, earlier), v.Delete(ctx, id)))
		_, err = v.Create(ctx, "db", v.options(append(options, "masters=5")...))
		v.is(fault.Usage, err)
		v.delete(v.create("db", options...)) // as after a container has started on the name
		if all := v.status(dir).Schedules; len(all) != 1 {
			t.Errorf("the schedules of %s: %+v", dir, all)
		}
		v.site.Must("restore", dir, "--at", before)
		v.has(id, 0, "rows")
	}
}

func TestAGroupKeepsTheHistoryOfARemovedImage(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	v := startVolumes(t)
	data, log := v.create("data", "group=shop", "size=1M", "history=24h"), v.create("log", "group=shop", "size=1M")
	v.site.Must("image", "remove", string(data))
	v.delete(log)
	v.hasImages("v/groups/shop", "")
}

func TestAnAbandonedDraftDoesNotOwnTheHistoryOfARemovedImage(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	const dir = "v/volumes/db"
	v := startVolumes(t)
	v.site.CreateImage(dir+"/disk~new-0", "1M")
	draft := harness.Query[api.Image](v.site, "image", "info", dir+"/disk~new-0")
	v.site.Must("image", "meta", "set", draft.Name, "volume.owns-directory", draft.UUID)
	id := v.create("db", "size=1M", "history=24h")
	v.site.Must("image", "remove", string(id))
	v.delete(id)
	v.hasImages(dir, "")
}

func TestACreationTakesNoProtectionFromOthers(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	vault := harness.NewVault(t)
	v := startVolumes(t, vault.Flag())
	v.site.Must(harness.InVault("init")...)
	more := []string{"size=1M", "history=24h", "schedule=52w", "keep-last=9", "backup=vault"}
	less := []string{"size=1M", "history=1h", "schedule=52w", "keep-last=1"}
	v.create("data", append(more, "group=shop")...)
	v.create("log", append(less, "group=shop")...)
	v.site.Must("image", "remove", string(v.create("removed", more...)))
	v.site.Must("image", "rename", string(v.create("renamed", more...)), "old")
	deleted := v.create("deleted", more...)
	v.snapshot(deleted, "s")
	v.delete(deleted)
	for _, name := range []string{"removed", "renamed", "deleted"} {
		v.create(name, less...)
	}
	const kept = "86400 9 vault"
	for dir, want := range map[string]string{"v/groups/shop": kept, "v/volumes/removed": kept, "v/volumes/renamed": kept, "v/volumes/deleted": "3600 1 "} {
		s, history := v.status(dir).Schedules[0].ScheduleSettings, harness.Query[api.RetainedHistory](v.site, "history", dir)
		if got := fmt.Sprintf("%.0f %d %s", history.KeepSeconds, s.Last, s.Backup.Repo); got != want {
			t.Errorf("%s keeps %q, want %q", dir, got, want)
		}
	}
}

func TestADeletedVolumeGoesWithItsLastSnapshot(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	const dir = "v/volumes/db"
	v, ctx := startVolumes(t), t.Context()
	id := v.create("db", "size=1M")
	v.snapshot(id, "a")
	v.snapshot(id, "b")
	v.delete(id)
	v.create("db", "size=1M", "schedule=52w")
	v.site.Must("schedule", "run", dir, "volume") // of the deleted one too
	v.site.Must("snap", "remove", dir+"/disk~deleted-1@a")
	v.hasImages(dir, "disk disk~deleted-1")
	v.site.Must("snap", "remove", dir+"/disk~deleted-1@b")
	v.hasImages(dir, "disk")

	// An operator's image stays whatever its name, and an export removes not even that of an interrupted deletion.
	v.site.CreateImage(dir+"/disk~deleted-3", "1M")
	v.site.Must("snap", "create", dir+"/disk~deleted-3@s")
	v.site.Must("snap", "remove", dir+"/disk~deleted-3@s")
	v.site.Must("image", "rename", string(id), "disk~deleted-2")
	v.site.Must("image", "export", dir+"/disk~deleted-2", t.TempDir()+"/disk.raw")
	v.hasImages(dir, "disk~deleted-2 disk~deleted-3")
	v.is("", v.FinishDeletions(ctx, "v"))
	v.hasImages(dir, "disk~deleted-3")
}

func TestARenamedVolumeKeepsItsSchedule(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	v := startVolumes(t)
	v.site.Must("image", "rename", string(v.create("db", "size=1M", "schedule=52w")), "old")
	v.delete(v.create("db", "size=1M"))
	if all := v.status("v/volumes/db").Schedules; len(all) != 1 {
		t.Errorf("the schedules: %+v", all)
	}
}

func TestASourceMustHaveTheFileSystemOfItsClone(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	v := startVolumes(t)
	id := v.create("db", "size=300M")
	v.create("unformatted", "from="+string(id), "fs=xfs")
	v.write(id, 1024+0x38, "\x53\xef") // the magic number of ext4
	for _, from := range []string{string(id), string(v.snapshot(id, "s")), string(v.create("small", "size=32M"))} {
		_, err := v.Create(t.Context(), "clone", v.options("from="+from, "fs=xfs"))
		v.is(fault.Usage, err)
	}
	v.create("clone", "from="+string(id), "fs=ext4")
	if all := harness.Query[[]api.Snapshot](v.site, "snap", "list", string(id)); len(all) != 1 {
		t.Errorf("the source keeps %+v", all)
	}
}

func TestAVolumeIsDeletedOnAFullDisk(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.Full = 3 * time.Second })
	s := harness.NewSite(t, "east")
	s.OnDisk("400")
	s.Start()
	s.EnsurePool("v")
	v := volumesAt(t, s)
	id := v.create("db", "size=1M")
	snapshot := v.snapshot(id, "s")
	v.delete(id)
	v.create("db", "size=1M", "schedule=52w")
	s.Must("schedule", "run", "v/volumes/db", "volume")
	leaveFree(s, 36<<20) // too little for writes, and enough for removals
	harness.Await(t, harness.WaitTimeout, "the disk is full", func() error { return harness.Unless(v.status("v/volumes/db").FullDisk != "", "not yet") })
	v.delete(id)
	v.is("", v.DeleteSnapshot(t.Context(), snapshot))
	v.awaitDirectories()
}

// leaveFree fills the disk of a site with a file.
func leaveFree(s *harness.Site, bytes uint64) {
	s.T.Helper()
	disk, err := volume.Statistics(s.Data())
	if err == nil {
		err = os.WriteFile(s.Data()+"/ballast", make([]byte, disk.Bytes.Available-bytes), 0o600)
	}
	if err != nil {
		s.T.Fatal(err)
	}
}

func TestAClonedVolumeSurvivesItsNodeFromTheFirstWrite(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := harness.NewCluster(t, "east")
	c.Start(c.Nodes...)
	c.Nodes[0].EnsurePool("v")
	c.Nodes[0].Must("pool", "set", "v", "--masters", "3")
	v, random := volumesAt(t, c.Nodes[0]), seeded.Rand(t)
	source := v.create("source", "size=64M")
	owner := c.Owner(string(source), c.Nodes...)
	for i := range 16 {
		owner.WriteNoise(random, string(source), i<<22, 4<<20)
	}
	// The first caller gives up when the draft has its first copy. The second continues with that.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	waiting, err := v.nc.Subscribe(api.HostSubject("*", api.MetadataSet), func(m *nats.Msg) {
		if harness.Contains(string(m.Data), "volume.awaited") {
			cancel()
		}
	})
	v.is("", err)
	_, _ = v.Create(ctx, "clone", v.options("from="+string(source))) // it may also be in time
	v.is("", waiting.Unsubscribe())
	first := v.site.DirectoryID("v/volumes/clone")
	v.create("clone", "from="+string(source))
	d := harness.Inquire(v.site, "", api.HostRequest[events.DirectoryName, api.Directory](api.DirectoryResolve), events.DirectoryName{Pool: "v", Path: "/volumes/clone"})
	if d.ID != first || !d.Cluster.Healthy() {
		t.Fatalf("the volume was begun in %s, and is handed out in %s with %+v", first, d.ID, d.Cluster)
	}
	const id = "v/volumes/clone/disk"
	owner = c.Owner(id, c.Nodes...)
	volumesAt(t, owner).write(id, 0, "synced")
	owner.Kill()
	next := c.Owner(id, c.But(owner)...)
	v = volumesAt(t, next)
	v.has(id, 0, "synced")
	v.create("degraded", "size=1M") // waits for no node that is down

	// A node without a quorum does not know what exists.
	for _, node := range c.But(owner) {
		if node != next {
			node.Kill()
		}
	}
	harness.Await(t, harness.WaitTimeout, "the lookup is refused", func() error {
		_, err := v.Get(t.Context(), "v/volumes/unknown/disk")
		return harness.Unless(fault.CodeOf(err) == fault.NoQuorum, "%v", err)
	})
	v.is(fault.NoQuorum, v.Delete(t.Context(), "v/volumes/unknown/disk"))
}

func (v volumes) status(dir string) api.Status {
	v.t.Helper()
	name, err := events.ParseImage(dir + "/any")
	v.is("", err)
	d, err := api.DirectoryResolve.Call(v.t.Context(), api.ToSite(v.nc), name.DirectoryName)
	v.is("", err)
	status, err := api.DirectoryStatus.Call(v.t.Context(), api.ToHost(v.nc, d.ID), api.Nothing{})
	v.is("", err)
	return status
}
