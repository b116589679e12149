//go:build long

package e2e_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
	"tidemark/services/journal"
)

// awaitScheduled waits until vms/a has a further snapshot, and demands that no time has run twice.
func (s *site) awaitScheduled(t *testing.T) {
	t.Helper()
	known := -1
	await(t, waitTimeout, "the schedule takes a snapshot", func() error {
		all, err := try[[]api.Snapshot](s, "snap", "list", "vms/a")
		if err != nil {
			return err
		}
		if slices.ContainsFunc(all, func(one api.Snapshot) bool { return !strings.HasSuffix(one.Snapshot, "Z") }) {
			t.Fatalf("a time has run twice: %+v", all)
		}
		if known < 0 {
			known = len(all)
		}
		return unless(len(all) > known, "%+v", all)
	})
}

// An image's limit refuses the snapshots of a schedule.
func TestConditionOfAnOverdueSnapshot(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := startSite(t, "east")
	o := observe(t, s)
	s.createWritten("vms/a/disk")
	s.must("snap", "create", "vms/a/disk@mine")
	s.must("snap", "limit", "set", "vms/a/disk", "1")
	s.must("schedule", "create", "vms/a", "often", "--every", "5s")
	o.expect(condition.SnapshotOverdue, "vms/a")
	o.remedy(condition.SnapshotOverdue, "vms/a", looking("schedule list", "remove the cause", func() { s.must("snap", "limit", "clear", "vms/a/disk") }))
	metrics, err := httpText(s.http, "/metrics")
	if err != nil || !contains(metrics, `tidemark_schedule_last_snapshot_age_seconds{directory="vms/a",pool="vms",role="master",schedule="often"}`) {
		t.Errorf("the age is not exported (%v):\n%s", err, metrics)
	}
}

// A snapshot must have every write that was answered, so it waits for a gateway that is away with its cache.
func TestScheduleWaitsForTheHolderOfALease(t *testing.T) {
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.ClientAway = time.Second })
	r := newRemote(t, "--cache", "writeback")
	r.cache("late")
	r.site.must("schedule", "create", guestDirectory, "often", "--every", "5s")
	listed := func(what string, ok func(api.Schedule) bool) (s api.Schedule) {
		await(t, waitTimeout, what, func() error {
			s = query[[]api.Schedule](r.site, "schedule", "list", guestDirectory)[0]
			return unless(ok(s), "%+v", s)
		})
		return s
	}
	if s := listed("it is overdue", func(s api.Schedule) bool { return s.Overdue }); s.Snapshots > 0 || !contains(s.Error, "client evict") {
		t.Errorf("%+v", s)
	}
	r.wire.Heal()
	s := listed("it takes a snapshot", func(s api.Schedule) bool { return s.Snapshots > 0 })
	r.site.demandHolds(guestImage+"@"+s.LastSnapshot, "late")
}

func TestScheduleFollowsATakeOver(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "east")
	c.start(c.nodes...)
	c.nodes[0].createImage("vms/a/disk", "1MiB")
	c.keepThrice("vms/a")
	c.nodes[0].must("schedule", "create", "vms/...", "often", "--every", "5s")
	owner := c.owner("vms/a/disk", c.nodes...)
	owner.awaitScheduled(t)
	owner.kill()
	c.but(owner)[0].awaitScheduled(t)
}

// The former primary returns with a missed time. It takes no snapshot, and so follows without a resync.
func TestScheduleFollowsAFailOver(t *testing.T) {
	t.Parallel()
	east, west := pair(t)
	east.createImage("vms/a/disk", "1MiB")
	west.must("mirror", "add", "vms/a")
	awaitLevel(t, east, west, "vms/a")
	east.must("schedule", "create", "vms/a", "often", "--every", "5s")
	west.awaitScheduled(t)
	east.kill()
	west.must("mirror", "promote", "--force", "vms/a")
	west.awaitScheduled(t)

	east.start()
	await(t, waitTimeout, "east finds the other primary", func() error {
		all, err := try[[]api.Schedule](east, "schedule", "list", "vms/a")
		return unless(err == nil && len(all) == 1 && contains(all[0].Error, "another site is primary"), "%+v, %v", all, err)
	})
	east.must("mirror", "demote", "vms/a")
	east.awaitScheduled(t)
}

// The site that takes over lacks the repository at first. Once it has that, it continues the series of the other site.
func TestConditionOfAnOverdueBackup(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	v := newVault(t)
	east, west := pair(t, v.flag())
	o := observe(t, west)
	east.must(inVault("init")...)
	east.createImage("vms/a/disk", "1MiB")
	east.put("vms/a/disk", 0, incompressible(4096))
	west.must("mirror", "add", "vms/a")
	east.must("schedule", "create", "vms/a", "s", leapDay, "--keep-last=1", "--backup=vault", "--backup-keep-last=1")
	east.awaitBackupsOf(t, query[api.ScheduleResult](east, "schedule", "run", "vms/a", "s").Snapshot)
	awaitLevel(t, east, west, "vms/a")
	east.mustUnused("mirror", "demote", "vms/a")
	west.promote("vms/a")
	o.expect(condition.BackupOverdue, "vms/a")
	if failures := west.lifecycle("backup_failed"); len(failures) != 1 || !contains(failures[0], "has no repository") {
		t.Errorf("events: %q", failures)
	}

	o.remedy(condition.BackupOverdue, "vms/a", pastingAfter("backup reload", "", func() { v.addTo(west) }))
	if b := west.awaitBackupsOf(t, query[api.ScheduleResult](west, "schedule", "run", "vms/a", "s").Snapshot)[0]; b.Site != "west" || b.ReadBytes > 0 {
		t.Errorf("%+v", b)
	}
	metrics, err := httpText(west.http, "/metrics")
	if err != nil || !contains(metrics, `tidemark_last_backup_age_seconds{directory="vms/a",pool="vms",repo="vault",role="master",schedule="s"}`) {
		t.Errorf("the age is not exported (%v):\n%s", err, metrics)
	}
}

func TestScheduledBackupFollowsATakeOver(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "east", newVault(t).flag())
	c.start(c.nodes...)
	c.nodes[0].createImage("vms/a/disk", "1MiB")
	c.keepThrice("vms/a")
	owner := c.owner("vms/a/disk", c.nodes...)
	owner.put("vms/a/disk", 0, incompressible(4096))
	owner.must(inVault("init")...)
	owner.must("schedule", "create", "vms/a", "s", leapDay, "--backup=vault", "--backup-bandwidth=1")
	taken := query[api.ScheduleResult](owner, "schedule", "run", "vms/a", "s").Snapshot
	await(t, waitTimeout, "the backup has begun", func() error {
		all := query[[]api.Backup](owner, inVault("list", "--all")...)
		return unless(len(all) == 1, "%+v", all)
	})
	owner.must("schedule", "create", "vms/a", "s", leapDay, "--backup=vault", "--replace")
	owner.kill()
	c.but(owner)[0].awaitBackupsOf(t, taken)
}

// A tree's schedule at the replica's site backs up once for each new snapshot, at its own times.
func TestTreeScheduleBacksUpReplicas(t *testing.T) {
	t.Parallel()
	east, west := startSite(t, "east"), startSite(t, "west", newVault(t).flag())
	peers(t, "vms", east, west)
	west.must(inVault("init")...)
	west.must("schedule", "create", "vms/...", "s", "--every=5s", "--backup=vault", "--backup-keep-last=2")
	east.createImage("vms/a/disk", "1MiB")
	west.must("mirror", "add", "vms/a")
	var taken []string
	for _, name := range []string{"monday", "tuesday", "wednesday"} {
		east.must("snap", "create", "vms/a@"+name)
		taken = append(taken, name)
		west.awaitBackupsOf(t, taken[max(0, len(taken)-2):]...)
	}
}

func TestTreeScheduleWaitsForTheLastNode(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "east")
	first, last := c.nodes[0], c.nodes[2]
	last.binary = secondRelease.program(t)
	c.startWithImage()
	create := []string{"schedule", "create", "vms/...", "s", leapDay}
	if r := first.run(create...); r.code != 5 || !contains(r.stderr, "node "+last.node()) {
		t.Errorf("%s", r)
	}
	last.terminate()
	last.binary = tidemark
	c.start(last)
	c.awaitWhole(clusterDirectory)
	first.must(create...)
}
