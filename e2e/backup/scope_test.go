//go:build medium || long

package backup_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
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

func TestOneCommandRestoresASite(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const directories = 20
	v, random, want := harness.NewVault(t), seeded.Rand(t), map[string][]byte{}
	east := harness.StartSite(t, "east", v.Flag())
	east.Must(harness.InVault("init", "--chunk-size", "64KiB")...)
	add := func(image string, size int) {
		east.CreateImage(image, fmt.Sprint(size))
		want[image] = east.WriteNoise(random, image, 0, size)
	}
	for i := range directories - 1 {
		add(fmt.Sprintf("vms/Zoë's %d/disk", i), 4096)
	}
	add("vms/db/a", 4096)
	add("vms/db/b", 8<<20)
	east.Must("schedule", "create", "vms/...", "yearly", "--cron", "0 0 1 7 *", "--keep-last", "2", "--backup", "vault", "--backup-keep-last", "3")
	east.Must(harness.InVault("create", "vms/...", "--wait")...)
	east.Kill()

	north := harness.StartSite(t, "north", v.Flag())
	if plan := harness.Query[scopeRestored](north, harness.RestoreLatest("vms", "--dry-run")...); plan.count("planned") != directories || harness.Contains(north.Must("pool", "list"), "vms") {
		t.Fatalf("a dry run: %+v", plan)
	}
	north.Must(harness.RestoreLatest("vms", "--bandwidth", "64KiB")...)
	north.Must(harness.RestoreLatest("vms")...) // it finds the jobs of a command that has gone
	if jobs := harness.Query[[]api.Job](north, "job", "list", "vms/db"); len(jobs) != 1 {
		t.Errorf("%+v", jobs)
	}
	killDuring(north, "vms/db", 64<<10)
	result := harness.Query[scopeRestored](north, harness.RestoreLatest("vms", "--wait")...)
	if job := harness.Query[api.Job](north, "job", "info", "vms/db"); job.End != 8<<20 || len(result.Schedules) != 1 {
		t.Fatalf("the whole image was not kept, or the schedule is missing: %+v, %+v", job, result)
	}

	// Neither a guest's writes nor the new site's own backups make a later run do anything.
	want["vms/db/a"] = north.WriteNoise(random, "vms/db/a", 0, 4096)
	harness.RunTool(t, "", "sh", "-c", harness.ScriptAt(result.Schedules[0], north))
	own := north.BackUpToVault("vms/db")
	if again := harness.Query[scopeRestored](north, harness.RestoreLatest("vms", "--wait")...); again.count("already_restored") != directories || !slices.Equal(again.Schedules, result.Schedules) {
		t.Errorf("%+v", again)
	}
	want["vms/db/a"] = north.WriteNoise(random, "vms/db/a", 0, 4096)
	if r := north.Run(harness.RestoreLatest("vms/db", "--at", own.Time.Time().Format(time.RFC3339Nano))...); r.Code != 4 {
		t.Errorf("it claims to have gone back in time: %s", r)
	}
	for image, content := range want {
		if !bytes.Equal(north.ReadAll(image), content) {
			t.Errorf("%s differs", image)
		}
	}
	if next := harness.Query[scopeRestored](north, harness.RestoreLatest("vms/db", "next", "--dry-run")...); next.Directories[0].Backup.ID != own.ID {
		t.Errorf("the restored site does not continue the lost one: %+v", next)
	}
	north.CreateImage("mine/db/a", "4096")
	north.CreateImage("mine/db/b", "8MiB")
	if r := north.Run(harness.RestoreLatest("vms/db", "mine", "--wait")...); r.Code != 4 || !bytes.Equal(north.ReadAll("mine/db/a"), make([]byte, 4096)) {
		t.Errorf("a user's directory: %s", r)
	}
}

func TestLatestBackupFollowsTheLineage(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const dir, disk = "vms/db", "vms/db/disk"
	v, random := harness.NewVault(t), seeded.Rand(t)
	east, west := harness.Pair(t)
	v.AddTo(east)
	v.AddTo(west)
	east.Must(harness.InVault("init")...)
	east.CreateImage(disk, "4096")
	west.Must("mirror", "add", dir)
	backUp := func(s *harness.Site) api.Backup {
		s.WriteNoise(random, disk, 0, 4096)
		return s.BackUpToVault(dir)
	}
	chooses := func(want api.Backup, flags ...string) {
		t.Helper()
		if r := harness.Query[scopeRestored](west, harness.RestoreLatest(append(flags, "vms", "new", "--dry-run")...)...); r.Directories[0].Backup.ID != want.ID {
			t.Fatalf("%v: %+v, want %s", flags, r, want.ID)
		}
	}
	first := backUp(east)
	content := east.ReadAll(disk)
	harness.AwaitLevel(t, east, west, dir)
	east.Kill()
	west.Must("mirror", "promote", dir, "--force")
	second := backUp(west)
	chooses(second)
	chooses(first, "--at", first.Time.Time().Format(time.RFC3339Nano))

	lists, _ := filepath.Glob(filepath.Join(v.Folder, "lists", second.ID[len(second.ID)-16:]+"-*"))
	if err := os.Truncate(lists[0], 10); err != nil {
		t.Fatal(err)
	}
	if r := west.Run(harness.RestoreLatest("vms", "rescue", "--wait")...); r.Code != 1 || !harness.Contains(r.Stdout, "--skip-damaged") {
		t.Errorf("%s", r)
	}
	if r := west.Run(harness.RestoreLatest("vms", "rescue", "--wait", "--skip-damaged")...); !harness.Contains(r.Stderr, second.ID) || !bytes.Equal(west.ReadAll("rescue/db/disk"), content) {
		t.Errorf("%s", r)
	}

	west.Kill()
	east.Start()
	rival := backUp(east)
	west.Start()
	if r := west.Run(harness.RestoreLatest("vms", "new")...); r.Code != 2 || !harness.Contains(r.Stderr, "--from east") || !harness.Contains(r.Stderr, "--from west") {
		t.Errorf("%s", r)
	}
	chooses(rival, "--from", "east")
	if r := west.Run(harness.RestoreLatest("--from", "west", "vms", "new", "--dry-run")...); r.Code != 1 || !harness.Contains(r.Stdout, second.ID) { // it is damaged
		t.Errorf("%s", r)
	}
}
