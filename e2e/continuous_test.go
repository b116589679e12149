package e2e_test

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/proto/api"
)

const shipInterval = 5 * time.Second

func (s *site) shipContinuously(scope string) {
	s.t.Helper()
	s.must("schedule", "create", scope, "c", leapDay, "--backup=vault", "--continuous", shipInterval.String())
}

// continuous returns the state of a directory's continuous backup, or zero.
func (s *site) continuous(dir string) (none api.ContinuousBackup) {
	info, _ := try[struct{ Holder api.Status }](s, "dir", "info", dir)
	for _, b := range info.Holder.Backups {
		if b.Continuous != nil {
			return *b.Continuous
		}
	}
	return none
}

// awaitShipped returns the ID of a moment that has all changes of a directory.
func (s *site) awaitShipped(dir string) string {
	s.t.Helper()
	var c api.ContinuousBackup
	awaitEvery(s.t, shipInterval/10, waitTimeout, s.name+" has shipped "+dir, func() error {
		c = s.continuous(dir)
		return unless(c.ID != "" && c.AgeSeconds == 0, "%+v", c)
	})
	return c.ID
}

// demandMoment restores a backup, and compares its image "disk".
func (s *site) demandMoment(id string, want []byte) {
	s.t.Helper()
	s.must(inVault("restore", id, "restored/"+id, "--wait")...)
	if !bytes.Equal(s.readAll("restored/"+id+"/disk"), want) {
		s.t.Errorf("%s differs at %s", id, s.name)
	}
}

func TestMomentsAreRestoredAndServed(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const disk = "vms/db/disk"
	v, random := newVault(t), seeded.Rand(t)
	east := startSite(t, "east", v.flag())
	east.must(inVault("init", "--chunk-size", "64KiB")...)
	east.createImage(disk, "1000KiB")
	east.writeNoise(random, disk, 0, 1000<<10)
	for _, flags := range [][]string{{"--continuous=5s"}, {"--backup=vault", "--continuous=1s"}, {"--backup=vault", "--continuous-keep=1h"}} {
		east.refused(2, "usage", append([]string{"schedule", "create", "vms/db", "c", leapDay}, flags...)...)
	}
	east.shipContinuously("vms/db")
	east.awaitShipped("vms/db")
	for _, size := range []string{"2MiB", "301KiB", "3MiB"} {
		east.mustUnused("image", "resize", disk, "--allow-shrink", "--size", size)
		east.writeNoise(random, disk, random.IntN(100<<10), 100<<10)
		east.awaitShipped("vms/db")
	}
	want := east.readAll(disk)
	all := query[[]api.Backup](east, inVault("list", "vms/db", "--moments")...)
	t.Log(east.must("status", "--all"), east.must("schedule", "list"), east.must(inVault("list", "vms/db", "--moments")...))
	east.kill()

	north, server := startSite(t, "north", v.flag()), serveBackups(t, v.file)
	for _, b := range all {
		north.demandMoment(b.ID, server.readAll(disk+"@"+b.Time.Time().Format(time.RFC3339Nano)))
	}
	scratch := t.TempDir()
	writable := serveBackups(t, v.file, "--scratch", scratch)
	copy(want[5000:], writable.writeNoise(random, disk+"@latest", 5000, 100))
	writable.awaitLogged("no longer needs the repository")
	writable.kill()

	segments, _ := filepath.Glob(filepath.Join(v.folder, "segments", "*")) // the pattern is valid
	if err := os.Remove(segments[1]); err != nil {
		t.Fatal(err)
	}
	if r := north.run(restoreLatest("vms", "--wait")...); r.code != 1 || !contains(r.stdout, "--skip-damaged") {
		t.Error(r)
	}
	r := query[scopeRestored](north, restoreLatest("vms", "--wait", "--skip-damaged")...)
	if r.Directories[0].Backup.ID != all[1].ID || !contains(r.Warnings[0], "gap") || !contains(r.Schedules[0], "--continuous 5s") {
		t.Errorf("%+v", r)
	}
	if r := north.run(inVault("verify")...); r.code == 0 {
		t.Error(r)
	}
	north.refused(2, "usage", inVault("remove", all[1].ID)...)
	north.must(inVault("remove", all[0].ID)...)
	if !bytes.Equal(serveBackups(t, v.file, "--scratch", scratch).readAll(disk+"@latest"), want) {
		t.Error("the pinned moment differs after its removal")
	}
}

func TestContinuousBackupFollowsATakeOver(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const disk = "vms/db/disk"
	v, random := newVault(t), seeded.Rand(t)
	c := newCluster(t, "east", v.flag())
	c.start(c.nodes...)
	c.nodes[0].must(inVault("init")...)
	c.nodes[0].createImage(disk, "1MiB")
	c.keepThrice("vms/db")
	owner := c.owner(disk, c.nodes...)
	owner.shipContinuously("vms/db")
	owner.awaitShipped("vms/db")
	want := owner.writeNoise(random, disk, 0, 1<<20)
	owner.kill()
	next := c.owner(disk, c.but(owner)...)
	copy(want, next.writeNoise(random, disk, 0, 100))
	if !bytes.Equal(serveBackups(t, v.file).readAll(disk+"@"+next.awaitShipped("vms/db")), want) {
		t.Error("the newest moment differs")
	}
	if all := query[[]api.Backup](next, inVault("list")...); len(all) != 1 {
		t.Errorf("it took a new base: %+v", all)
	}
}

func TestThirdReleaseSharesARepositoryWithSegments(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const disk = "vms/db/disk"
	v, random := newVault(t), seeded.Rand(t)
	east, old := startSite(t, "east", v.flag()), newSite(t, "west", v.flag())
	old.binary = thirdRelease.program(t)
	old.start()
	old.must(inVault("init", "--chunk-size", "64KiB")...)
	east.createImage(disk, "1MiB")
	atBase := east.writeNoise(random, disk, 0, 1<<20)
	east.shipContinuously("vms/db")
	base := east.awaitShipped("vms/db")
	east.writeNoise(random, disk, 100, 200<<10)
	moment := east.awaitShipped("vms/db")

	old.createImage(disk, "1MiB")
	old.must("schedule", "create", "vms/db", "c", leapDay, "--backup=vault", "--backup-keep-last=1")
	for range 2 {
		want := old.writeNoise(random, disk, 0, 1<<20)
		old.demandMoment(old.awaitBackupsOf(t, "", query[api.ScheduleResult](old, "schedule", "run", "vms/db", "c").Snapshot)[1].ID, want)
	}
	old.must(inVault("prune")...)
	old.must(inVault("verify")...)
	old.demandMoment(base, atBase)
	east.must(inVault("verify")...)
	east.demandMoment(moment, east.readAll(disk))

	peers(t, "shared", east, old)
	east.createImage("shared/a/disk", "1MiB")
	old.must("mirror", "add", "shared/a")
	awaitLevel(t, east, old, "shared/a")
	if r := east.run("schedule", "create", "shared/a", "c", leapDay, "--backup=vault", "--continuous=5s"); !contains(r.stderr, "understands continuous backups") {
		t.Errorf("with a replica that would drop the setting: %v", r)
	}
	east.must("schedule", "create", "shared/a", "c", leapDay, "--backup=vault")
	awaitLevel(t, east, old, "shared/a")
}
