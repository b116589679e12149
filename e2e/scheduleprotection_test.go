package e2e_test

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/proto/api"
)

// runAndAwaitBackup runs the schedule s of a directory, and returns its backup once the job has ended.
func (s *site) runAndAwaitBackup(dir string) (made api.Backup) {
	s.t.Helper()
	began := time.Now()
	snapshot := query[api.ScheduleResult](s, "schedule", "run", dir, "s").Snapshot
	await(s.t, waitTimeout, "the schedule backs up "+snapshot, func() error {
		job, err := try[api.Job](s, "job", "info", dir)
		if job.Backup != nil {
			made = *job.Backup
		}
		return unless(job.Ending != "" && made.State == "complete" && made.Snapshot == snapshot && made.Time.Time().After(began), "%+v, %v", job, err)
	})
	return made
}

// The restored site uses a tag again, in which the last backup has a higher position than its new snapshots.
func TestBackupsGoOnAtASiteRestoredFromItsArchive(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	s, random := startSite(t, "east", newVault(t).flag()), seeded.Rand(t)
	s.must(inVault("init", "--chunk-size=32KiB")...)
	s.createImage("vms/a/disk", "1MiB")
	s.writeNoise(random, "vms/a/disk", 0, 1<<20)
	s.must("schedule", "create", "vms/a", "s", leapDay, "--backup=vault", "--backup-keep-last=2")
	s.runAndAwaitBackup("vms/a")
	s.terminate()
	restore := s.backUp(t)
	s.start()
	for i := range 20 {
		s.writeNoise(random, "vms/a/disk", i<<15, 4096)
	}
	abandoned := s.runAndAwaitBackup("vms/a")
	s.terminate()
	restore()
	s.start()
	s.writeNoise(random, "vms/a/disk", 0, 4096)
	next := s.runAndAwaitBackup("vms/a")
	s.must(inVault("restore", next.ID, "vms/b", "--wait")...)
	if !bytes.Equal(s.readAll("vms/b/disk"), s.readAll("vms/a/disk")) {
		t.Errorf("the restore of %+v differs", next)
	}
	dry := query[api.ScheduleResult](s, "schedule", "create", "vms/a", "s", leapDay, "--backup=vault", "--backup-keep-last=1", "--dry-run")
	if len(dry.RemovedBackups) != 1 || slices.Contains(dry.RemovedBackups, abandoned.ID) {
		t.Errorf("%s has the only copy of some writes: %+v", abandoned.ID, dry)
	}
}

func TestReplicaWithTheSameTimesBacksUpTheSnapshotOfEach(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := startSite(t, "east"), startSite(t, "west", newVault(t).flag())
	peers(t, "vms", east, west)
	west.must(inVault("init")...)
	east.createImage("vms/a/disk", "1MiB")
	west.must("mirror", "add", "vms/a")
	east.must("schedule", "create", "vms/...", "s", "--every=15s")
	east.must("schedule", "run", "vms/a", "s")
	awaitLevel(t, east, west, "vms/a")
	created := time.Now()
	west.must("schedule", "create", "vms/...", "s", "--every=15s", "--backup=vault")
	var all []api.Backup
	await(t, waitTimeout, "west makes a backup", func() error {
		all = query[[]api.Backup](west, inVault("list")...)
		return unless(len(all) > 0, "none yet")
	})
	if all[0].Time.Time().Before(created) {
		t.Errorf("it has the snapshot of an earlier time: %+v", all[0])
	}
}

func TestScheduleSaysWhatProtectionEnds(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	s := startSite(t, "east", newVault(t).flag())
	s.must(inVault("init")...)
	s.createImage("vms/a/disk", "1MiB")
	s.createImage("vms/a/old", "1MiB")
	says := func(want string, args ...string) {
		t.Helper()
		if got := s.run(append([]string{"schedule"}, args...)...); !contains(got.String(), want) {
			t.Errorf("want %q: %v", want, got)
		}
	}
	s.refused(2, "usage", "schedule", "create", "vms/a", "s", leapDay, "--verify-every=7d")
	s.refused(2, "usage", "schedule", "create", "vms/a", "s", leapDay, "--backup=vault", "--verify-every=1s")
	says("verified every 7d", "create", "vms/a", "s", leapDay, "--backup=vault", "--backup-keep-last=1", "--verify-every=7d")
	s.must("snap", "remove", "vms/a/old@"+s.runAndAwaitBackup("vms/a").Snapshot)
	s.must("image", "remove", "vms/a/old")
	says("last backup of vms/a/old", "run", "vms/a", "s", "--dry-run")
	s.runAndAwaitBackup("vms/a")
	await(t, waitTimeout, "an event names the image", func() error {
		got := s.lifecycle("backup_expired")
		return unless(len(got) == 1 && contains(got[0], "last backup of vms/a/old"), "%q", got)
	})
	says("would no longer verify", "create", "vms/a", "s", leapDay, "--backup=vault", "--dry-run")
	says("will no longer make backups to vault", "create", "vms/a", "s", leapDay, "--replace")
	s.must("schedule", "create", "vms/...", "t", leapDay, "--backup=vault")
	says("will no longer make backups to vault", "create", "vms/a/...", "t", leapDay)
	says("will no longer make backups to vault", "create", "vms/...", "t", leapDay, "--replace")
}

func TestPromotionEndsNoBackupsAndExpiresNothing(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	v := newVault(t)
	east, west := startSite(t, "east", v.flag()), startSite(t, "west", v.flag())
	peers(t, "vms", east, west)
	east.must(inVault("init")...)
	east.createImage("vms/a/disk", "1MiB")
	west.must("mirror", "add", "vms/a")
	east.must("schedule", "create", "vms/...", "s", leapDay, "--keep-last=9", "--backup=vault")
	west.must("schedule", "create", "vms/...", "s", leapDay, "--keep-last=1")
	east.runAndAwaitBackup("vms/a")
	east.runAndAwaitBackup("vms/a")
	awaitLevel(t, east, west, "vms/a")
	east.terminate()
	west.must("mirror", "promote", "vms/a", "--force")
	west.runAndAwaitBackup("vms/a")
	west.terminate()
	west.start()
	west.runAndAwaitBackup("vms/a")
	if s := query[[]api.Schedule](west, "schedule", "list", "vms/a")[0]; s.Snapshots != 4 || s.Last != 9 {
		t.Errorf("after the promotion: %+v", s)
	}
	west.must("schedule", "create", "vms/...", "s", leapDay, "--keep-last=1", "--replace")
	if s := query[[]api.Schedule](west, "schedule", "list", "vms/a")[0]; s.Backup.Repo != "" || s.Last != 1 {
		t.Errorf("after the command: %+v", s)
	}
}

// The commands have no context for the other site, so they learn its schedules from the journals.
func TestSchedulesAndBackupsOfAnOutageComeAlong(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	v := newVault(t)
	east, west := startSite(t, "east", v.flag()), startSite(t, "west")
	peers(t, "vms", east, west)
	east.must(inVault("init")...)
	east.createImage("vms/a/disk", "1MiB")
	west.must("mirror", "add", "vms/a")
	east.must("schedule", "create", "vms/...", "s", leapDay, "--backup=vault")
	east.runAndAwaitBackup("vms/a")
	awaitLevel(t, east, west, "vms/a")
	east.kill()
	v.addTo(west)
	west.must("failover", "vms", "--force")
	west.must("schedule", "create", "vms/...", "t", leapDay)
	west.createImage("vms/new/disk", "1MiB")
	written := west.writeNoise(seeded.Rand(t), "vms/new/disk", 0, 1<<20)
	await(t, waitTimeout, "the new directory has both schedules", func() error {
		all, err := try[[]api.Schedule](west, "schedule", "list", "vms/new")
		return unless(len(all) == 2, "%+v, %v", all, err)
	})
	made := west.runAndAwaitBackup("vms/new")

	east.start()
	east.must("mirror", "demote", "vms/a")
	east.must("mirror", "add", "vms/new")
	for _, dir := range []string{"vms/a", "vms/new"} {
		awaitLevel(t, west, east, dir)
		west.mustUnused("mirror", "demote", dir)
	}
	if added := query[struct{ Schedules []api.Schedule }](east, "failback", "vms").Schedules; len(added) != 1 || added[0].Name != "t" {
		t.Errorf("the fail-back has added %+v", added)
	}
	if next := east.runAndAwaitBackup("vms/new"); next.ReadBytes > 0 {
		t.Errorf("the series does not go on: %+v", next)
	}
	east.must(inVault("restore", made.ID, "lab/new", "--wait")...)
	if !slices.Equal(east.readAll("lab/new/disk"), written) {
		t.Error("the backup of the outage has other data")
	}
}
