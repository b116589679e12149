//go:build medium || long

package backup_test

import (
	"bytes"
	"slices"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// The restored site uses a tag again, in which the last backup has a higher position than its new snapshots.
func TestBackupsGoOnAtASiteRestoredFromItsArchive(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s, random := harness.StartSite(t, "east", harness.NewVault(t).Flag()), seeded.Rand(t)
	s.Must(harness.InVault("init", "--chunk-size=32KiB")...)
	s.CreateImage("vms/a/disk", "1MiB")
	s.WriteNoise(random, "vms/a/disk", 0, 1<<20)
	s.Must("schedule", "create", "vms/a", "s", harness.LeapDay, "--backup=vault", "--backup-keep-last=2")
	s.RunAndAwaitBackup("vms/a")
	s.Terminate()
	restore := s.BackUp(t)
	s.Start()
	for i := range 20 {
		s.WriteNoise(random, "vms/a/disk", i<<15, 4096)
	}
	abandoned := s.RunAndAwaitBackup("vms/a")
	s.Terminate()
	restore()
	s.Start()
	s.WriteNoise(random, "vms/a/disk", 0, 4096)
	next := s.RunAndAwaitBackup("vms/a")
	s.Must(harness.InVault("restore", next.ID, "vms/b", "--wait")...)
	if !bytes.Equal(s.ReadAll("vms/b/disk"), s.ReadAll("vms/a/disk")) {
		t.Errorf("the restore of %+v differs", next)
	}
	dry := harness.Query[api.ScheduleResult](s, "schedule", "create", "vms/a", "s", harness.LeapDay, "--backup=vault", "--backup-keep-last=1", "--dry-run")
	if len(dry.RemovedBackups) != 1 || slices.Contains(dry.RemovedBackups, abandoned.ID) {
		t.Errorf("%s has the only copy of some writes: %+v", abandoned.ID, dry)
	}
}

func TestScheduleSaysWhatProtectionEnds(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := harness.StartSite(t, "east", harness.NewVault(t).Flag())
	s.Must(harness.InVault("init")...)
	s.CreateImage("vms/a/disk", "1MiB")
	s.CreateImage("vms/a/old", "1MiB")
	says := func(want string, args ...string) {
		t.Helper()
		if got := s.Run(append([]string{"schedule"}, args...)...); !harness.Contains(got.String(), want) {
			t.Errorf("want %q: %v", want, got)
		}
	}
	s.Refused(2, "usage", "schedule", "create", "vms/a", "s", harness.LeapDay, "--verify-every=7d")
	s.Refused(2, "usage", "schedule", "create", "vms/a", "s", harness.LeapDay, "--backup=vault", "--verify-every=1s")
	says("verified every 7d", "create", "vms/a", "s", harness.LeapDay, "--backup=vault", "--backup-keep-last=1", "--verify-every=7d")
	s.Must("snap", "remove", "vms/a/old@"+s.RunAndAwaitBackup("vms/a").Snapshot)
	s.Must("image", "remove", "vms/a/old")
	says("last backup of vms/a/old", "run", "vms/a", "s", "--dry-run")
	s.RunAndAwaitBackup("vms/a")
	harness.Await(t, harness.WaitTimeout, "an event names the image", func() error {
		got := s.Lifecycle("backup_expired")
		return harness.Unless(len(got) == 1 && harness.Contains(got[0], "last backup of vms/a/old"), "%q", got)
	})
	says("would no longer verify", "create", "vms/a", "s", harness.LeapDay, "--backup=vault", "--dry-run")
	says("will no longer make backups to vault", "create", "vms/a", "s", harness.LeapDay, "--replace")
	s.Must("schedule", "create", "vms/...", "t", harness.LeapDay, "--backup=vault")
	says("will no longer make backups to vault", "create", "vms/a/...", "t", harness.LeapDay)
	says("will no longer make backups to vault", "create", "vms/...", "t", harness.LeapDay, "--replace")
}

// The commands have no context for the other site, so they learn its schedules from the journals.
func TestSchedulesAndBackupsOfAnOutageComeAlong(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	v := harness.NewVault(t)
	east, west := harness.StartSite(t, "east", v.Flag()), harness.StartSite(t, "west")
	harness.Peers(t, "vms", east, west)
	east.Must(harness.InVault("init")...)
	east.CreateImage("vms/a/disk", "1MiB")
	west.Must("mirror", "add", "vms/a")
	east.Must("schedule", "create", "vms/...", "s", harness.LeapDay, "--backup=vault")
	east.RunAndAwaitBackup("vms/a")
	harness.AwaitLevel(t, east, west, "vms/a")
	east.Kill()
	v.AddTo(west)
	west.Must("failover", "vms", "--force")
	west.Must("schedule", "create", "vms/...", "t", harness.LeapDay)
	west.CreateImage("vms/new/disk", "1MiB")
	written := west.WriteNoise(seeded.Rand(t), "vms/new/disk", 0, 1<<20)
	harness.Await(t, harness.WaitTimeout, "the new directory has both schedules", func() error {
		all, err := harness.Try[[]api.Schedule](west, "schedule", "list", "vms/new")
		return harness.Unless(len(all) == 2, "%+v, %v", all, err)
	})
	made := west.RunAndAwaitBackup("vms/new")

	east.Start()
	east.Must("mirror", "demote", "vms/a")
	east.Must("mirror", "add", "vms/new")
	for _, dir := range []string{"vms/a", "vms/new"} {
		harness.AwaitLevel(t, west, east, dir)
		west.MustUnused("mirror", "demote", dir)
	}
	if added := harness.Query[struct{ Schedules []api.Schedule }](east, "failback", "vms").Schedules; len(added) != 1 || added[0].Name != "t" {
		t.Errorf("the fail-back has added %+v", added)
	}
	if next := east.RunAndAwaitBackup("vms/new"); next.ReadBytes > 0 {
		t.Errorf("the series does not go on: %+v", next)
	}
	east.Must(harness.InVault("restore", made.ID, "lab/new", "--wait")...)
	if !slices.Equal(east.ReadAll("lab/new/disk"), written) {
		t.Error("the backup of the outage has other data")
	}
}
