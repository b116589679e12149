//go:build medium || long

package devices_test

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/device"
	"tidemark/internal/harness/portmux"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// TestDevicesOfTheKernelsNBDClient runs `tidemark map` in a guest, whose kernel has the NBD client that this machine's
// may lack. The gateway and the sites run outside.
func TestDevicesOfTheKernelsNBDClient(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	harness.NeedGuest(t)
	harness.Need(t, "mkfs.ext4", "mkfs.xfs")
	sizes := map[string]int64{"ext4": 32 << 20, "xfs": 300 << 20}
	east, west, gw := harness.GatewayOfTwoSites(t, func(first *harness.Site) {
		for kind, size := range sizes {
			file := filepath.Join(t.TempDir(), kind)
			if err := os.WriteFile(file, nil, 0o600); err != nil || os.Truncate(file, size) != nil {
				t.Fatal("no file for the file system:", err)
			}
			harness.RunTool(t, "", "mkfs."+kind, "-q", file)
			first.Must("image", "import", file, "vms/db/"+kind)
		}
	})
	g := harness.BootMachine(t, harness.MachineConfig{
		Init: "../testdata/deviceguest", Programs: map[string]string{"/tidemark": harness.Program}, Modules: []string{"libcrc32c", "xfs"}, Megabytes: 768,
		Port: func(port net.Conn) { _ = portmux.Connect(port, gw.Socket) }, // it ends with the guest
	})
	run := func(want, args string) string {
		t.Helper()
		answer := g.Ask("tidemark " + args)
		if !strings.HasPrefix(answer, want) {
			t.Fatalf("tidemark %s: %s, want %s", args, answer, want)
		}
		return strings.TrimPrefix(answer, want)
	}
	mount := func(kind string) {
		t.Helper()
		if rest := run("0 /dev/nbd", "map vms/db/"+kind); harness.Contains(rest, " ") { // nor is PR_SET_IO_FLUSHER refused
			t.Fatalf("map prints more than a device: %s", rest)
		}
		g.Ask(fmt.Sprint("mount /dev/tidemark/vms/db/", kind, " ", kind))
	}
	for kind := range sizes {
		mount(kind)
		g.Ask("start " + kind)
	}
	run("5 ", "unmap vms/db/ext4")
	harness.TakeOverAndFailOver(east, west, func(string) { g.Ask("work") })
	for _, strike := range []func(){
		func() { gw.Terminate(); gw.Start() },
		func() { gw.Kill(); gw.Start() },
		func() { west.Kill(); west.Start() },
	} {
		strike()
		g.Ask("work")
	}
	const link = "/dev/tidemark/vms/db/ext4"
	west.Must("image", "resize", "vms/db/ext4", "--size", "64MiB")
	harness.Await(t, harness.WaitTimeout, "the device grows", func() error { return harness.Unless(g.Ask("size "+link) == fmt.Sprint(64<<20), "it has not") })
	g.Ask("work")
	g.Ask("stop")
	for kind := range sizes {
		g.Ask("unmount " + kind)
		run("0 ", "unmap vms/db/"+kind)
		mount(kind)
		g.Ask("verify " + kind)
		g.Ask("unmount " + kind)
	}

	g.Ask("open " + link)
	run("5 ", "unmap vms/db/ext4")
	g.Ask("close")
	if g.Ask("discard " + link); west.Allocated("vms/db/ext4") != 0 || g.Ask("read "+link) != "<nil>" {
		t.Error("the device is not discarded and readable")
	}
	g.ExpectsErrors = true
	west.Must("client", "hand-over", "vms/db/ext4")
	if answer := g.Ask("read " + link); !harness.Contains(answer, "input/output error") {
		t.Errorf("after a hand-over, a read ends with %s", answer)
	}
	run("0 ", "unmap vms/db/ext4")

	var left []device.Device
	if err := json.Unmarshal([]byte(run("0 ", "map list -o json")), &left); err != nil || len(left) != 1 || left[0].Driver != device.NBD {
		t.Fatalf("the list is %+v (%v)", left, err)
	}
	g.Ask(fmt.Sprint("kill ", left[0].PID))
	run("0 ", "unmap "+left[0].Path)
	west.Must("image", "remove", "vms/db/xfs")
	run("0 /dev/nbd", "map vms/db/ext4 --read-only")
	run("0 ", "unmap "+link)
}
