//go:build medium || long

package backup_test

import (
	"path/filepath"
	"slices"
	"testing"
	"time"

	"tidemark/e2e/harness"
)

// TestServedBackupNumbers measures how long a backup takes to open, and an emulated Linux guest to boot from it and from a
// local file. It needs versitygw, and the packages of `.ci/run libvirt`.
//
//	TIDEMARK_TEST_VERSITYGW=FILE TIDEMARK_NUMBERS=5 go test -tags medium -run TestServedBackupNumbers -v ./e2e/backup
func TestServedBackupNumbers(t *testing.T) {
	rounds := harness.NumbersRounds(t)
	harness.Need(t, "qemu-system-x86_64", "syslinux", "mcopy", "mkfs.vfat", "qemu-ga")
	const backups = 42 // as many as the guide's schedule keeps
	v, bucket := newDistantBucket(t)
	east, raw := harness.StartSite(t, "east", v.Flag()), filepath.Join(t.TempDir(), "disk")
	harness.RunTool(t, "", "../testdata/libvirt/make-disk", raw)
	east.Must(harness.InVault("init")...)
	east.CreateImage("vms/web/huge", "8TiB")
	east.Must("image", "import", raw, "vms/web/disk")
	for range backups {
		east.BackUpToVault("vms/web")
	}
	east.Kill()

	var opening, local, served []float64
	for range rounds {
		local = append(local, secondsToBoot(t, raw))
		began, before := time.Now(), bucket.reads.Load()
		server := harness.ServeBackups(t, bucket.file, "--scratch", t.TempDir())
		harness.HangUp(server.Dial("vms/web/huge@latest"))
		opening = append(opening, time.Since(began).Seconds())
		opened := bucket.reads.Load()
		served = append(served, secondsToBoot(t, server.URI("vms/web/disk@latest")))
		t.Logf("requests: %d to start and open, %d to boot", opened-before, bucket.reads.Load()-opened)
		server.Kill()
	}
	ratio := harness.Middle(served) / harness.Middle(local)
	t.Logf("with %s of delay, the server starts and opens the latest of %d backups in %.2f s", bucketDelay, backups, opening)
	t.Logf("the guest boots in %.2f s from the bucket and in %.2f s from a file: %.2f times, by the medians", served, local, ratio)
	if slices.Max(opening) >= 2 || ratio > 1.5 {
		t.Error("the targets are 2 s, and 1.5 times")
	}
}

func secondsToBoot(t *testing.T, disk string) float64 {
	dir, began := t.TempDir(), time.Now()
	console := filepath.Join(dir, "console")
	qemu := harness.StartProcess(t, "qemu", filepath.Join(dir, "log"), "qemu-system-x86_64", "-accel", "tcg", "-m", "256", "-display", "none", "-nic", "none",
		"-serial", "file:"+console, "-drive", "if=virtio,format=raw,file="+disk)
	defer qemu.Kill()
	harness.AwaitEvery(t, 20*time.Millisecond, 3*harness.WaitTimeout, "the guest is up", func() error {
		return harness.Unless(harness.Contains(harness.TextOf(console), " is up: "), "%s", harness.TailOf(console))
	})
	return time.Since(began).Seconds()
}
