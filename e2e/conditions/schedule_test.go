//go:build long

package conditions_test

import (
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

// An image's limit refuses the snapshots of a schedule.
func TestConditionOfAnOverdueSnapshot(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := harness.StartSite(t, "east")
	o := observe(t, s)
	createWritten(s, "vms/a/disk")
	s.Must("snap", "create", "vms/a/disk@mine")
	s.Must("snap", "limit", "set", "vms/a/disk", "1")
	s.Must("schedule", "create", "vms/a", "often", "--every", "5s")
	o.expect(condition.SnapshotOverdue, "vms/a")
	o.remedy(condition.SnapshotOverdue, "vms/a", looking("schedule list", "remove the cause", func() { s.Must("snap", "limit", "clear", "vms/a/disk") }))
	metrics, err := httpText(s.HTTP, "/metrics")
	if err != nil || !harness.Contains(metrics, `tidemark_schedule_last_snapshot_age_seconds{directory="vms/a",pool="vms",role="master",schedule="often"}`) {
		t.Errorf("the age is not exported (%v):\n%s", err, metrics)
	}
}

// The site that takes over lacks the repository at first. Once it has that, it continues the series of the other site.
func TestConditionOfAnOverdueBackup(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	v := harness.NewVault(t)
	east, west := harness.Pair(t, v.Flag())
	o := observe(t, west)
	east.Must(harness.InVault("init")...)
	east.CreateImage("vms/a/disk", "1MiB")
	east.Put("vms/a/disk", 0, harness.Incompressible(4096))
	west.Must("mirror", "add", "vms/a")
	east.Must("schedule", "create", "vms/a", "s", harness.LeapDay, "--keep-last=1", "--backup=vault", "--backup-keep-last=1")
	east.AwaitBackupsOf(t, harness.Query[api.ScheduleResult](east, "schedule", "run", "vms/a", "s").Snapshot)
	harness.AwaitLevel(t, east, west, "vms/a")
	east.MustUnused("mirror", "demote", "vms/a")
	west.Promote("vms/a")
	o.expect(condition.BackupOverdue, "vms/a")
	if failures := west.Lifecycle("backup_failed"); len(failures) != 1 || !harness.Contains(failures[0], "has no repository") {
		t.Errorf("events: %q", failures)
	}

	o.remedy(condition.BackupOverdue, "vms/a", pastingAfter("backup reload", "", func() { v.AddTo(west) }))
	if b := west.AwaitBackupsOf(t, harness.Query[api.ScheduleResult](west, "schedule", "run", "vms/a", "s").Snapshot)[0]; b.Site != "west" || b.ReadBytes > 0 {
		t.Errorf("%+v", b)
	}
	metrics, err := httpText(west.HTTP, "/metrics")
	if err != nil || !harness.Contains(metrics, `tidemark_last_backup_age_seconds{directory="vms/a",pool="vms",repo="vault",role="master",schedule="s"}`) {
		t.Errorf("the age is not exported (%v):\n%s", err, metrics)
	}
}
