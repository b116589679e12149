//go:build medium || long

package backup_test

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

func TestMomentsAreRestoredAndServed(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const disk = "vms/db/disk"
	v, random := harness.NewVault(t), seeded.Rand(t)
	east := harness.StartSite(t, "east", v.Flag())
	east.Must(harness.InVault("init", "--chunk-size", "64KiB")...)
	east.CreateImage(disk, "1000KiB")
	east.WriteNoise(random, disk, 0, 1000<<10)
	for _, flags := range [][]string{{"--continuous=5s"}, {"--backup=vault", "--continuous=1s"}, {"--backup=vault", "--continuous-keep=1h"}} {
		east.Refused(2, "usage", append([]string{"schedule", "create", "vms/db", "c", harness.LeapDay}, flags...)...)
	}
	east.ShipContinuously("vms/db")
	east.AwaitShipped("vms/db")
	for _, size := range []string{"2MiB", "301KiB", "3MiB"} {
		east.MustUnused("image", "resize", disk, "--allow-shrink", "--size", size)
		east.WriteNoise(random, disk, random.IntN(100<<10), 100<<10)
		east.AwaitShipped("vms/db")
	}
	want := east.ReadAll(disk)
	all := harness.Query[[]api.Backup](east, harness.InVault("list", "vms/db", "--moments")...)
	t.Log(east.Must("status", "--all"), east.Must("schedule", "list"), east.Must(harness.InVault("list", "vms/db", "--moments")...))
	east.Kill()

	north, server := harness.StartSite(t, "north", v.Flag()), harness.ServeBackups(t, v.File)
	for _, b := range all {
		north.DemandMoment(b.ID, server.ReadAll(disk+"@"+b.Time.Time().Format(time.RFC3339Nano)))
	}
	scratch := t.TempDir()
	writable := harness.ServeBackups(t, v.File, "--scratch", scratch)
	copy(want[5000:], writable.WriteNoise(random, disk+"@latest", 5000, 100))
	awaitLogged(writable, "no longer needs the repository")
	writable.Kill()

	segments, _ := filepath.Glob(filepath.Join(v.Folder, "segments", "*")) // the pattern is valid
	if err := os.Remove(segments[1]); err != nil {
		t.Fatal(err)
	}
	if r := north.Run(harness.RestoreLatest("vms", "--wait")...); r.Code != 1 || !harness.Contains(r.Stdout, "--skip-damaged") {
		t.Error(r)
	}
	r := harness.Query[scopeRestored](north, harness.RestoreLatest("vms", "--wait", "--skip-damaged")...)
	if r.Directories[0].Backup.ID != all[1].ID || !harness.Contains(r.Warnings[0], "gap") || !harness.Contains(r.Schedules[0], "--continuous 5s") {
		t.Errorf("%+v", r)
	}
	if r := north.Run(harness.InVault("verify")...); r.Code == 0 {
		t.Error(r)
	}
	north.Refused(2, "usage", harness.InVault("remove", all[1].ID)...)
	north.Must(harness.InVault("remove", all[0].ID)...)
	if !bytes.Equal(harness.ServeBackups(t, v.File, "--scratch", scratch).ReadAll(disk+"@latest"), want) {
		t.Error("the pinned moment differs after its removal")
	}
}

func TestPreviousReleaseSharesARepositoryWithSegments(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const disk = "vms/db/disk"
	v, random := harness.NewVault(t), seeded.Rand(t)
	east, old := harness.StartSite(t, "east", v.Flag()), harness.NewSite(t, "west", v.Flag())
	old.Binary = harness.PreviousProgram(t)
	old.Start()
	old.Must(harness.InVault("init", "--chunk-size", "64KiB")...)
	east.CreateImage(disk, "1MiB")
	atBase := east.WriteNoise(random, disk, 0, 1<<20)
	east.ShipContinuously("vms/db")
	base := east.AwaitShipped("vms/db")
	east.WriteNoise(random, disk, 100, 200<<10)
	moment := east.AwaitShipped("vms/db")

	old.CreateImage(disk, "1MiB")
	old.Must("schedule", "create", "vms/db", "c", harness.LeapDay, "--backup=vault", "--backup-keep-last=1")
	for range 2 {
		want := old.WriteNoise(random, disk, 0, 1<<20)
		old.DemandMoment(old.AwaitBackupsOf(t, "", harness.Query[api.ScheduleResult](old, "schedule", "run", "vms/db", "c").Snapshot)[1].ID, want)
	}
	old.Must(harness.InVault("prune")...)
	old.Must(harness.InVault("verify")...)
	old.DemandMoment(base, atBase)
	east.Must(harness.InVault("verify")...)
	east.DemandMoment(moment, east.ReadAll(disk))
}
