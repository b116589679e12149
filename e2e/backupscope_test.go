package e2e_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/proto/api"
)

// scopeRestored is what `backup restore --at` prints.
type scopeRestored struct {
	Directories []struct {
		Directory, State string
		Backup           api.Backup
	}
	Schedules, Warnings []string
}

func (r scopeRestored) count(state string) (n int) {
	for _, d := range r.Directories {
		if d.State == state {
			n++
		}
	}
	return n
}

func restoreLatest(args ...string) []string {
	return inVault(append([]string{"restore", "--at", "latest"}, args...)...)
}

func TestOneCommandRestoresASite(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const directories = 20
	v, random, want := newVault(t), seeded.Rand(t), map[string][]byte{}
	east := startSite(t, "east", v.flag())
	east.must(inVault("init", "--chunk-size", "64KiB")...)
	add := func(image string, size int) {
		east.createImage(image, fmt.Sprint(size))
		want[image] = east.writeNoise(random, image, 0, size)
	}
	for i := range directories - 1 {
		add(fmt.Sprintf("vms/Zoë's %d/disk", i), 4096)
	}
	add("vms/db/a", 4096)
	add("vms/db/b", 8<<20)
	east.must("schedule", "create", "vms/...", "yearly", "--cron", "0 0 1 7 *", "--keep-last", "2", "--backup", "vault", "--backup-keep-last", "3")
	east.must(inVault("create", "vms/...", "--wait")...)
	east.kill()

	north := startSite(t, "north", v.flag())
	if plan := query[scopeRestored](north, restoreLatest("vms", "--dry-run")...); plan.count("planned") != directories || contains(north.must("pool", "list"), "vms") {
		t.Fatalf("a dry run: %+v", plan)
	}
	north.must(restoreLatest("vms", "--bandwidth", "64KiB")...)
	north.must(restoreLatest("vms")...) // it finds the jobs of a command that has gone
	if jobs := query[[]api.Job](north, "job", "list", "vms/db"); len(jobs) != 1 {
		t.Errorf("%+v", jobs)
	}
	north.killDuring("vms/db", 64<<10)
	result := query[scopeRestored](north, restoreLatest("vms", "--wait")...)
	if job := query[api.Job](north, "job", "info", "vms/db"); job.End != 8<<20 || len(result.Schedules) != 1 {
		t.Fatalf("the whole image was not kept, or the schedule is missing: %+v, %+v", job, result)
	}

	// Neither a guest's writes nor the new site's own backups make a later run do anything.
	want["vms/db/a"] = north.writeNoise(random, "vms/db/a", 0, 4096)
	runTool(t, "", "sh", "-c", scriptAt(result.Schedules[0], north))
	own := north.backUpToVault("vms/db")
	if again := query[scopeRestored](north, restoreLatest("vms", "--wait")...); again.count("already_restored") != directories || !slices.Equal(again.Schedules, result.Schedules) {
		t.Errorf("%+v", again)
	}
	want["vms/db/a"] = north.writeNoise(random, "vms/db/a", 0, 4096)
	if r := north.run(restoreLatest("vms/db", "--at", own.Time.Time().Format(time.RFC3339Nano))...); r.code != 4 {
		t.Errorf("it claims to have gone back in time: %s", r)
	}
	for image, content := range want {
		if !bytes.Equal(north.readAll(image), content) {
			t.Errorf("%s differs", image)
		}
	}
	if next := query[scopeRestored](north, restoreLatest("vms/db", "next", "--dry-run")...); next.Directories[0].Backup.ID != own.ID {
		t.Errorf("the restored site does not continue the lost one: %+v", next)
	}
	north.createImage("mine/db/a", "4096")
	north.createImage("mine/db/b", "8MiB")
	if r := north.run(restoreLatest("vms/db", "mine", "--wait")...); r.code != 4 || !bytes.Equal(north.readAll("mine/db/a"), make([]byte, 4096)) {
		t.Errorf("a user's directory: %s", r)
	}
}

func TestLatestBackupFollowsTheLineage(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const dir, disk = "vms/db", "vms/db/disk"
	v, random := newVault(t), seeded.Rand(t)
	east, west := pair(t)
	v.addTo(east)
	v.addTo(west)
	east.must(inVault("init")...)
	east.createImage(disk, "4096")
	west.must("mirror", "add", dir)
	backUp := func(s *site) api.Backup {
		s.writeNoise(random, disk, 0, 4096)
		return s.backUpToVault(dir)
	}
	chooses := func(want api.Backup, flags ...string) {
		t.Helper()
		if r := query[scopeRestored](west, restoreLatest(append(flags, "vms", "new", "--dry-run")...)...); r.Directories[0].Backup.ID != want.ID {
			t.Fatalf("%v: %+v, want %s", flags, r, want.ID)
		}
	}
	first := backUp(east)
	content := east.readAll(disk)
	awaitLevel(t, east, west, dir)
	east.kill()
	west.must("mirror", "promote", dir, "--force")
	second := backUp(west)
	chooses(second)
	chooses(first, "--at", first.Time.Time().Format(time.RFC3339Nano))

	lists, _ := filepath.Glob(filepath.Join(v.folder, "lists", second.ID[len(second.ID)-16:]+"-*"))
	if err := os.Truncate(lists[0], 10); err != nil {
		t.Fatal(err)
	}
	if r := west.run(restoreLatest("vms", "rescue", "--wait")...); r.code != 1 || !contains(r.stdout, "--skip-damaged") {
		t.Errorf("%s", r)
	}
	if r := west.run(restoreLatest("vms", "rescue", "--wait", "--skip-damaged")...); !contains(r.stderr, second.ID) || !bytes.Equal(west.readAll("rescue/db/disk"), content) {
		t.Errorf("%s", r)
	}

	west.kill()
	east.start()
	rival := backUp(east)
	west.start()
	if r := west.run(restoreLatest("vms", "new")...); r.code != 2 || !contains(r.stderr, "--from east") || !contains(r.stderr, "--from west") {
		t.Errorf("%s", r)
	}
	chooses(rival, "--from", "east")
	if r := west.run(restoreLatest("--from", "west", "vms", "new", "--dry-run")...); r.code != 1 || !contains(r.stdout, second.ID) { // it is damaged
		t.Errorf("%s", r)
	}
}

func TestThirdReleaseSharesARepositoryWithScopeRestores(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	withReleases(t, func(t *testing.T, program string) {
		v, random := newVault(t), seeded.Rand(t)
		old := newSite(t, "east", v.flag())
		old.binary = program
		old.start()
		old.must(inVault("init")...)
		old.createImage("vms/db/disk", "4096")
		first := old.backUpToVault("vms/db")
		want := old.writeNoise(random, "vms/db/disk", 0, 4096)
		old.backUpToVault("vms/db")
		if r := runCommand(t, nil, restoreLatest("vms", "new", "--nats-url", old.url())...); !contains(r.stderr, "a release without --at") {
			t.Errorf("%s", r)
		}
		north := startSite(t, "north", v.flag())
		north.must(restoreLatest("vms", "--wait")...)
		b := north.backUpToVault("vms/db")
		old.must(inVault("remove", first.ID)...)
		old.must(inVault("verify")...)
		old.must(inVault("restore", b.ID, "vms/back", "--wait")...)
		if !bytes.Equal(old.readAll("vms/back/disk"), want) {
			t.Error("the image differs after its way there and back")
		}
	}, thirdRelease)
}
