//go:build long

package backup_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/services/journal"
)

// awaitScheduled waits until vms/a has a further snapshot, and demands that no time has run twice.
func awaitScheduled(s *harness.Site, t *testing.T) {
	t.Helper()
	known := -1
	harness.Await(t, harness.WaitTimeout, "the schedule takes a snapshot", func() error {
		all, err := harness.Try[[]api.Snapshot](s, "snap", "list", "vms/a")
		if err != nil {
			return err
		}
		if slices.ContainsFunc(all, func(one api.Snapshot) bool { return !strings.HasSuffix(one.Snapshot, "Z") }) {
			t.Fatalf("a time has run twice: %+v", all)
		}
		if known < 0 {
			known = len(all)
		}
		return harness.Unless(len(all) > known, "%+v", all)
	})
}

// A snapshot must have every write that was answered, so it waits for a gateway that is away with its cache.
func TestScheduleWaitsForTheHolderOfALease(t *testing.T) {
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.ClientAway = time.Second })
	r := harness.NewRemote(t, "--cache", "writeback")
	r.Cache("late")
	r.Site.Must("schedule", "create", harness.GuestDirectory, "often", "--every", "5s")
	listed := func(what string, ok func(api.Schedule) bool) (s api.Schedule) {
		harness.Await(t, harness.WaitTimeout, what, func() error {
			s = harness.Query[[]api.Schedule](r.Site, "schedule", "list", harness.GuestDirectory)[0]
			return harness.Unless(ok(s), "%+v", s)
		})
		return s
	}
	if s := listed("it is overdue", func(s api.Schedule) bool { return s.Overdue }); s.Snapshots > 0 || !harness.Contains(s.Error, "client evict") {
		t.Errorf("%+v", s)
	}
	r.Wire.Heal()
	s := listed("it takes a snapshot", func(s api.Schedule) bool { return s.Snapshots > 0 })
	r.Site.DemandHolds(harness.GuestImage+"@"+s.LastSnapshot, "late")
}

func TestScheduleFollowsATakeOver(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, "east")
	c.Start(c.Nodes...)
	c.Nodes[0].CreateImage("vms/a/disk", "1MiB")
	c.KeepThrice("vms/a")
	c.Nodes[0].Must("schedule", "create", "vms/...", "often", "--every", "5s")
	owner := c.Owner("vms/a/disk", c.Nodes...)
	awaitScheduled(owner, t)
	owner.Kill()
	awaitScheduled(c.But(owner)[0], t)
}

// The former primary returns with a missed time. It takes no snapshot, and so follows without a resync.
func TestScheduleFollowsAFailOver(t *testing.T) {
	t.Parallel()
	east, west := harness.Pair(t)
	east.CreateImage("vms/a/disk", "1MiB")
	west.Must("mirror", "add", "vms/a")
	harness.AwaitLevel(t, east, west, "vms/a")
	east.Must("schedule", "create", "vms/a", "often", "--every", "5s")
	awaitScheduled(west, t)
	east.Kill()
	west.Must("mirror", "promote", "--force", "vms/a")
	awaitScheduled(west, t)

	east.Start()
	harness.Await(t, harness.WaitTimeout, "east finds the other primary", func() error {
		all, err := harness.Try[[]api.Schedule](east, "schedule", "list", "vms/a")
		return harness.Unless(err == nil && len(all) == 1 && harness.Contains(all[0].Error, "another site is primary"), "%+v, %v", all, err)
	})
	east.Must("mirror", "demote", "vms/a")
	awaitScheduled(east, t)
}

func TestScheduledBackupFollowsATakeOver(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, "east", harness.NewVault(t).Flag())
	c.Start(c.Nodes...)
	c.Nodes[0].CreateImage("vms/a/disk", "1MiB")
	c.KeepThrice("vms/a")
	owner := c.Owner("vms/a/disk", c.Nodes...)
	owner.Put("vms/a/disk", 0, harness.Incompressible(4096))
	owner.Must(harness.InVault("init")...)
	owner.Must("schedule", "create", "vms/a", "s", harness.LeapDay, "--backup=vault", "--backup-bandwidth=1")
	taken := harness.Query[api.ScheduleResult](owner, "schedule", "run", "vms/a", "s").Snapshot
	harness.Await(t, harness.WaitTimeout, "the backup has begun", func() error {
		all := harness.Query[[]api.Backup](owner, harness.InVault("list", "--all")...)
		return harness.Unless(len(all) == 1, "%+v", all)
	})
	owner.Must("schedule", "create", "vms/a", "s", harness.LeapDay, "--backup=vault", "--replace")
	owner.Kill()
	c.But(owner)[0].AwaitBackupsOf(t, taken)
}

// A tree's schedule at the replica's site backs up once for each new snapshot, at its own times.
func TestTreeScheduleBacksUpReplicas(t *testing.T) {
	t.Parallel()
	east, west := harness.StartSite(t, "east"), harness.StartSite(t, "west", harness.NewVault(t).Flag())
	harness.Peers(t, "vms", east, west)
	west.Must(harness.InVault("init")...)
	west.Must("schedule", "create", "vms/...", "s", "--every=5s", "--backup=vault", "--backup-keep-last=2")
	east.CreateImage("vms/a/disk", "1MiB")
	west.Must("mirror", "add", "vms/a")
	var taken []string
	for _, name := range []string{"monday", "tuesday", "wednesday"} {
		east.Must("snap", "create", "vms/a@"+name)
		taken = append(taken, name)
		west.AwaitBackupsOf(t, taken[max(0, len(taken)-2):]...)
	}
}

func TestTreeScheduleWaitsForTheLastNode(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, "east")
	first, last := c.Nodes[0], c.Nodes[2]
	last.Binary = harness.SecondRelease.Program(t)
	c.StartWithImage()
	create := []string{"schedule", "create", "vms/...", "s", harness.LeapDay}
	if r := first.Run(create...); r.Code != 5 || !harness.Contains(r.Stderr, "node "+last.Node()) {
		t.Errorf("%s", r)
	}
	last.Terminate()
	last.Binary = harness.Program
	c.Start(last)
	c.AwaitWhole(harness.ClusterDirectory)
	first.Must(create...)
}
