//go:build medium || long

package libvirt_test

import (
	"fmt"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
)

// A guest that was started again has not written yet, so nothing but its start keeps the earlier run from its disks.
func TestLibvirtStartFencesEarlierClients(t *testing.T) {
	t.Parallel()
	needLibvirt(t)
	t.Run("rebooted", func(t *testing.T) { testFence(t, (*libvirtHost).kill, (*libvirtHost).boot) })
	t.Run("left running", func(t *testing.T) {
		testFence(t, func(h *libvirtHost) { h.gateway.Pause() }, func(h *libvirtHost) {
			h.gateway.Resume()
			for _, name := range []string{"late", "web"} {
				h.check(harness.Unless(h.tryQemuIO(name, 1, "write -P 7 32M 4k") != nil, "the earlier run of %s has got the right to write", name))
				h.virsh("destroy", name)
			}
		})
	})
}

// testFence loses a host with its site, starts its guests at another, and brings the host back.
func testFence(t *testing.T, lose, bringBack func(*libvirtHost)) {
	east, west := harness.Pair(t)
	home, away := startLibvirtHost(t, "home", east, west), startLibvirtHost(t, "away", west, east)
	home.protectWeb(east, libvirtDomain{disks: 2})
	home.qemuIO("web", 0, "write -P 6 1M 4k")
	home.define(libvirtDomain{name: "late", disks: 2})
	home.must(east, "guest", "protect", "late", "vms/late")
	guests := []string{"web", "late"}
	for _, name := range guests {
		west.Must("mirror", "add", "vms/"+name)
		east.Must("client", "set", "vms/"+name, "--window", "100ms")
		harness.AwaitLevel(t, east, west, "vms/"+name)
	}
	west.Terminate()
	home.virsh("start", "--paused", "late") // west never hears of this client
	for _, name := range guests {
		home.qemuIO(name, 0, "write -P 7 32M 4k")
	}
	lose(home)
	east.Kill()
	west.Start()
	west.Must("failover", "vms", "--force", "--yes")
	for _, name := range guests {
		away.guestSays(west, 0, "started", "start", "vms/"+name)
	}
	west.Kill()
	away.gateway.Kill()
	west.Start()
	away.gateway.Start()
	for _, name := range guests { // qemu reconnects only from libvirt 9.2
		away.virsh("destroy", name)
		away.virsh("start", "--paused", name)
	}

	bringBack(home)
	for _, name := range guests {
		harness.Await(t, harness.WaitTimeout, "the refused write is kept and reported", func() error {
			kept, status := west.ConflictImages("vms/"+name), west.Run("status")
			away.qemuIO(name, 0, "read -P 0 32M 4k")
			if len(kept) == 0 || !harness.Contains(status.Stdout, "conflict") {
				return fmt.Errorf("%s", status)
			}
			image, _ := lists.Find(kept, func(i api.Image) bool { return i.ConflictOf == "vda" })
			_, err := away.tryShell(fmt.Sprintf("qemu-io -r -f raw -c 'read -P 7 32M 4k' 'nbd+unix:///%s?socket=%s'", image.Name, harness.UnitSocket))
			return err
		})
		for disk := range 2 {
			away.qemuIO(name, disk, "read -P 0 32M 4k")
			away.qemuIO(name, disk, "write -P 8 32M 4k")
		}
		away.virsh("destroy", name)
		home.guestSays(west, 0, "started", "start", "vms/"+name)
		for disk := range 2 {
			home.qemuIO(name, disk, "read -P 8 32M 4k")
			home.qemuIO(name, disk, "write -P 9 32M 4k")
		}
	}
}
