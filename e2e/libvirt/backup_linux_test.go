//go:build medium || long

package libvirt_test

import (
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

func TestLibvirtGuestGoesFromABackupIntoASite(t *testing.T) {
	needLibvirt(t)
	tier.Long(t)
	t.Parallel()
	v, web := harness.NewVault(t), libvirtDomain{name: "web", disks: 2}
	east := harness.StartSite(t, "east", v.Flag())
	east.EnsurePool("vms")
	east.Must(harness.InVault("init")...)
	survivor := startLibvirtHost(t, "hv1", east)
	survivor.define(web)
	survivor.virsh("start", "web")
	survivor.must(east, "guest", "protect", "web", "vms/web")
	survivor.qemuIO("web", 0, "write -f -P 1 1M 1M")
	b := east.BackUpToVault("vms/web")
	start := func(server *harness.Site, moment string) []string {
		return []string{"guest", "start", "vms/web", "--backup", moment, "--gateway", server.Socket}
	}
	refuses := func(h *libvirtHost, s *harness.Site, why string, args ...string) {
		t.Helper()
		if r := h.run(s, args...); r.Code == 0 || !harness.Contains(r.Stdout+r.Stderr, why) {
			t.Fatalf("want a refusal with %q: %s", why, r)
		}
	}

	// The backup's record permits the host that has survived, but for other disks.
	server := harness.ServeBackups(t, v.File, "--scratch", t.TempDir())
	refuses(survivor, east, "shut it down", start(server, b.ID)...)
	survivor.qemuIO("web", 0, "write -f -P 9 1M 1M")
	survivor.virsh("destroy", "web")
	survivor.must(east, start(server, b.ID)...)
	survivor.qemuIO("web", 0, "read -P 1 1M 1M")
	survivor.virsh("destroy", "web")
	refuses(survivor, east, "--force gives that up", "guest", "start", "vms/web")
	survivor.kill()
	east.Kill()

	north := harness.StartSite(t, "north")
	north.EnsurePool("vms")
	h, readOnly := startLibvirtHost(t, "hv2", north), harness.ServeBackups(t, v.File)
	refuses(h, east, "--scratch", start(readOnly, "latest")...)
	h.must(east, append(start(readOnly, "latest"), "--dry-run")...)
	server = harness.ServeBackups(t, v.File, "--scratch", t.TempDir())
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
	server.Kill()
	north.QemuIO(t, "vms/web/vda", "read -P 1 1M 1M")
	north.QemuIO(t, "vms/web/vdb", "read -P 2 4M 64k", "read -P 3 8M 64k")
	h.virsh("start", "web")
	h.must(north, "guest", "sync")
}
