package e2e_test

import (
	"path/filepath"
	"slices"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
)

func TestLibvirtGuestGoesFromABackupIntoASite(t *testing.T) {
	needLibvirt(t)
	sitetest.Long(t)
	t.Parallel()
	v, web := newVault(t), libvirtDomain{name: "web", disks: 2}
	east := startSite(t, "east", v.flag())
	east.ensurePool("vms")
	east.must(inVault("init")...)
	survivor := startLibvirtHost(t, "hv1", east)
	survivor.define(web)
	survivor.virsh("start", "web")
	survivor.must(east, "guest", "protect", "web", "vms/web")
	survivor.qemuIO("web", 0, "write -f -P 1 1M 1M")
	b := east.backUpToVault("vms/web")
	start := func(server *site, moment string) []string {
		return []string{"guest", "start", "vms/web", "--backup", moment, "--gateway", server.socket}
	}
	refuses := func(h *libvirtHost, s *site, why string, args ...string) {
		t.Helper()
		if r := h.run(s, args...); r.code == 0 || !contains(r.stdout+r.stderr, why) {
			t.Fatalf("want a refusal with %q: %s", why, r)
		}
	}

	// The backup's record permits the host that has survived, but for other disks.
	server := serveBackups(t, v.file, "--scratch", t.TempDir())
	refuses(survivor, east, "shut it down", start(server, b.ID)...)
	survivor.qemuIO("web", 0, "write -f -P 9 1M 1M")
	survivor.virsh("destroy", "web")
	survivor.must(east, start(server, b.ID)...)
	survivor.qemuIO("web", 0, "read -P 1 1M 1M")
	survivor.virsh("destroy", "web")
	refuses(survivor, east, "--force gives that up", "guest", "start", "vms/web")
	survivor.kill()
	east.kill()

	north := startSite(t, "north")
	north.ensurePool("vms")
	h, readOnly := startLibvirtHost(t, "hv2", north), serveBackups(t, v.file)
	refuses(h, east, "--scratch", start(readOnly, "latest")...)
	h.must(east, append(start(readOnly, "latest"), "--dry-run")...)
	server = serveBackups(t, v.file, "--scratch", t.TempDir())
	h.must(east, start(server, "latest")...)
	h.qemuIO("web", 1, "write -P 2 4M 64k")
	h.virsh("destroy", "web")
	h.virsh("start", "web")
	h.must(east, start(server, "latest")...)
	refuses(h, north, "only the scratch folder", "guest", "sync")

	id := h.virsh("domid", "web")
	h.must(north, "guest", "protect", "web", "vms/web")
	h.qemuIO("web", 1, "write -f -P 3 8M 64k")
	if h.virsh("domid", "web") != id || h.virsh("domstate", "web") != "running" {
		t.Error("the move has stopped the guest")
	}
	h.virsh("destroy", "web")
	refuses(h, east, "has left this scratch folder", start(server, "latest")...)
	server.kill()
	north.qemuIO(t, "vms/web/vda", "read -P 1 1M 1M")
	north.qemuIO(t, "vms/web/vdb", "read -P 2 4M 64k", "read -P 3 8M 64k")
	h.virsh("start", "web")
	h.must(north, "guest", "sync")
}

// TestServedBackupNumbers measures how long a backup takes to open, and an emulated Linux guest to boot from it and from a
// local file. It needs versitygw, and the packages of `.ci/run libvirt`.
//
//	TIDEMARK_TEST_VERSITYGW=FILE TIDEMARK_NUMBERS=5 go test -run TestServedBackupNumbers -v ./e2e
func TestServedBackupNumbers(t *testing.T) {
	rounds := numbersRounds(t)
	need(t, "qemu-system-x86_64", "syslinux", "mcopy", "mkfs.vfat", "qemu-ga")
	const backups = 42 // as many as the guide's schedule keeps
	v, bucket := newDistantBucket(t)
	east, raw := startSite(t, "east", v.flag()), filepath.Join(t.TempDir(), "disk")
	runTool(t, "", "testdata/libvirt/make-disk", raw)
	east.must(inVault("init")...)
	east.createImage("vms/web/huge", "8TiB")
	east.must("image", "import", raw, "vms/web/disk")
	for range backups {
		east.backUpToVault("vms/web")
	}
	east.kill()

	var opening, local, served []float64
	for range rounds {
		local = append(local, secondsToBoot(t, raw))
		began, before := time.Now(), bucket.reads.Load()
		server := serveBackups(t, bucket.file, "--scratch", t.TempDir())
		hangUp(server.dial("vms/web/huge@latest"))
		opening = append(opening, time.Since(began).Seconds())
		opened := bucket.reads.Load()
		served = append(served, secondsToBoot(t, server.uri("vms/web/disk@latest")))
		t.Logf("requests: %d to start and open, %d to boot", opened-before, bucket.reads.Load()-opened)
		server.kill()
	}
	ratio := middle(served) / middle(local)
	t.Logf("with %s of delay, the server starts and opens the latest of %d backups in %.2f s", bucketDelay, backups, opening)
	t.Logf("the guest boots in %.2f s from the bucket and in %.2f s from a file: %.2f times, by the medians", served, local, ratio)
	if slices.Max(opening) >= 2 || ratio > 1.5 {
		t.Error("the targets are 2 s, and 1.5 times")
	}
}

func secondsToBoot(t *testing.T, disk string) float64 {
	dir, began := t.TempDir(), time.Now()
	console := filepath.Join(dir, "console")
	qemu := startProcess(t, "qemu", filepath.Join(dir, "log"), "qemu-system-x86_64", "-accel", "tcg", "-m", "256", "-display", "none", "-nic", "none",
		"-serial", "file:"+console, "-drive", "if=virtio,format=raw,file="+disk)
	defer qemu.kill()
	awaitEvery(t, 20*time.Millisecond, 3*waitTimeout, "the guest is up", func() error {
		return unless(contains(textOf(console), " is up: "), "%s", tailOf(console))
	})
	return time.Since(began).Seconds()
}
