package e2e_test

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// leapDay makes a schedule so rare that only commands run it.
const leapDay = "--cron=0 0 29 2 *"

// awaitBackupsOf waits until the vault has backups of exactly these snapshots, and returns them.
func (s *site) awaitBackupsOf(t *testing.T, snapshots ...string) (all []api.Backup) {
	t.Helper()
	await(t, waitTimeout, "the backups are made and removed", func() (err error) {
		all, err = try[[]api.Backup](s, inVault("list")...)
		return unless(slices.EqualFunc(all, snapshots, func(b api.Backup, name string) bool { return b.Snapshot == name }), "%+v, %v; want %q", all, err, snapshots)
	})
	return all
}

func TestTreeBacksUpAFewDirectoriesAtATime(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	const directories, atATime = 6, 4
	v, random := newVault(t), seeded.Rand(t)
	s := startSite(t, "east", v.flag())
	s.must(inVault("init")...)
	writeAll := func() {
		for i := range directories {
			s.writeNoise(random, fmt.Sprintf("vms/d%d/disk", i), 0, 4096)
		}
	}
	for i := range directories {
		s.createImage(fmt.Sprintf("vms/d%d/disk", i), "1MiB")
	}
	writeAll()
	create := []string{"schedule", "create", "vms/...", "s", leapDay, "--keep-last=1", "--backup=vault", "--replace"}
	s.must(append(create, "--backup-bandwidth=1")...)
	s.must("schedule", "run", "vms/...", "s")
	var running []api.Job
	await(t, waitTimeout, "the first backups run", func() error {
		running = query[[]api.Job](s, "job", "list")
		return unless(len(running) >= atATime, "%+v", running)
	})
	s.must(create...)
	if running = query[[]api.Job](s, "job", "list"); len(running) != atATime {
		t.Fatalf("%+v", running)
	}
	for _, j := range running {
		s.must("job", "limit", j.Name, "0")
	}
	awaitCounts := func(backups, chunks int) {
		await(t, waitTimeout, "all directories are backed up", func() error {
			all := query[[]api.Backup](s, inVault("list")...)
			return unless(len(all) == backups && len(v.chunks()) == chunks, "%d chunks; %+v", len(v.chunks()), all)
		})
	}
	awaitCounts(directories, directories)
	writeAll()
	s.must("schedule", "run", "vms/...", "s")
	awaitCounts(2*directories, 2*directories)

	create = append(create, "--backup-keep-last=1")
	if r := query[api.ScheduleResult](s, append(create, "--dry-run")...); len(r.RemovedBackups) != directories {
		t.Errorf("%+v", r)
	}
	s.must(create...)
	awaitCounts(directories, directories)
	for _, d := range query[struct{ Directories []overview.Row }](s, "status", "--all").Directories {
		if len(d.Backups) != 1 || d.Backups[0].ID == "" || d.Backups[0].Error != "" {
			t.Errorf("%s: %+v", d.Directory, d.Backups)
		}
	}
	if text := s.must("status", "--all"); !contains(text, "BACKUPS OF") {
		t.Error(text)
	}
}

// A replica's schedule is a setting of its site. It stays through a restart and a promotion.
func TestReplicaBacksUpBySchedule(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	v := newVault(t)
	east, west := startSite(t, "east"), startSite(t, "west", v.flag())
	peers(t, "vms", east, west)
	west.must(inVault("init")...)
	east.createImage("vms/a/disk", "1MiB")
	west.must("mirror", "add", "vms/a")
	snapshot := func(name string) {
		east.writeNoise(seeded.Rand(t), "vms/a/disk", 0, 4096)
		east.must("snap", "create", "vms/a@"+name)
		awaitLevel(t, east, west, "vms/a")
	}
	snapshot("monday")
	west.refused(3, "not_found", "schedule", "create", "vms/a", "s", leapDay, "--backup=other")
	west.must("schedule", "create", "vms/a", "s", leapDay, "--backup=vault", "--backup-keep-last=1")
	west.refused(4, "exists", "schedule", "create", "vms/a", "s", leapDay, "--backup=vault")
	run := func() string { return query[api.ScheduleResult](west, "schedule", "run", "vms/a", "s").Snapshot }
	west.awaitBackupsOf(t, run())
	if all := query[[]api.Schedule](west, "schedule", "list"); len(all) != 1 || !all[0].BackupOnly || len(query[[]api.Schedule](east, "schedule", "list")) > 0 {
		t.Errorf("%+v", all)
	}

	west.terminate()
	west.start()
	snapshot("tuesday")
	east.mustUnused("mirror", "demote", "vms/a")
	west.promote("vms/a")
	b := west.awaitBackupsOf(t, run())[0]
	west.must(inVault("restore", b.ID, "vms/b", "--wait")...)
	if b.Snapshot != "tuesday" || !bytes.Equal(west.readAll("vms/b/disk"), west.readAll("vms/a/disk")) {
		t.Errorf("the restore of %+v differs", b)
	}
	west.must("snap", "remove", "vms/a@tuesday")
	if older := run(); older != "" {
		t.Errorf("%s would displace a newer backup", older)
	}
	west.must("schedule", "remove", "vms/a", "s")
	if all := query[[]api.Schedule](west, "schedule", "list"); len(all) > 0 {
		t.Errorf("%+v", all)
	}
}
