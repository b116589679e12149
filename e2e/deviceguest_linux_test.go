package e2e_test

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/internal/device"
	"tidemark/internal/harness/portmux"
	"tidemark/internal/harness/sitetest"
)

// TestDevicesOfTheKernelsNBDClient runs `tidemark map` in a guest, whose kernel has the NBD client that this machine's
// may lack. The gateway and the sites run outside.
func TestDevicesOfTheKernelsNBDClient(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	needGuest(t)
	need(t, "mkfs.ext4", "mkfs.xfs")
	sizes := map[string]int64{"ext4": 32 << 20, "xfs": 300 << 20}
	east, west, gw := gatewayOfTwoSites(t, func(first *site) {
		for kind, size := range sizes {
			file := filepath.Join(t.TempDir(), kind)
			if err := os.WriteFile(file, nil, 0o600); err != nil || os.Truncate(file, size) != nil {
				t.Fatal("no file for the file system:", err)
			}
			runTool(t, "", "mkfs."+kind, "-q", file)
			first.must("image", "import", file, "vms/db/"+kind)
		}
	})
	g := bootMachine(t, machineConfig{
		init: "./testdata/deviceguest", programs: map[string]string{"/tidemark": tidemark}, modules: []string{"libcrc32c", "xfs"}, megabytes: 768,
		port: func(port net.Conn) { _ = portmux.Connect(port, gw.socket) }, // it ends with the guest
	})
	run := func(want, args string) string {
		t.Helper()
		answer := g.ask("tidemark " + args)
		if !strings.HasPrefix(answer, want) {
			t.Fatalf("tidemark %s: %s, want %s", args, answer, want)
		}
		return strings.TrimPrefix(answer, want)
	}
	mount := func(kind string) {
		t.Helper()
		if rest := run("0 /dev/nbd", "map vms/db/"+kind); contains(rest, " ") { // nor is PR_SET_IO_FLUSHER refused
			t.Fatalf("map prints more than a device: %s", rest)
		}
		g.ask(fmt.Sprint("mount /dev/tidemark/vms/db/", kind, " ", kind))
	}
	for kind := range sizes {
		mount(kind)
		g.ask("start " + kind)
	}
	run("5 ", "unmap vms/db/ext4")
	takeOverAndFailOver(east, west, func(string) { g.ask("work") })
	for _, strike := range []func(){
		func() { gw.terminate(); gw.start() },
		func() { gw.kill(); gw.start() },
		func() { west.kill(); west.start() },
	} {
		strike()
		g.ask("work")
	}
	const link = "/dev/tidemark/vms/db/ext4"
	west.must("image", "resize", "vms/db/ext4", "--size", "64MiB")
	await(t, waitTimeout, "the device grows", func() error { return unless(g.ask("size "+link) == fmt.Sprint(64<<20), "it has not") })
	g.ask("work")
	g.ask("stop")
	for kind := range sizes {
		g.ask("unmount " + kind)
		run("0 ", "unmap vms/db/"+kind)
		mount(kind)
		g.ask("verify " + kind)
		g.ask("unmount " + kind)
	}

	g.ask("open " + link)
	run("5 ", "unmap vms/db/ext4")
	g.ask("close")
	if g.ask("discard " + link); west.allocated("vms/db/ext4") != 0 || g.ask("read "+link) != "<nil>" {
		t.Error("the device is not discarded and readable")
	}
	g.expectsErrors = true
	west.must("client", "hand-over", "vms/db/ext4")
	if answer := g.ask("read " + link); !contains(answer, "input/output error") {
		t.Errorf("after a hand-over, a read ends with %s", answer)
	}
	run("0 ", "unmap vms/db/ext4")

	var left []device.Device
	if err := json.Unmarshal([]byte(run("0 ", "map list -o json")), &left); err != nil || len(left) != 1 || left[0].Driver != device.NBD {
		t.Fatalf("the list is %+v (%v)", left, err)
	}
	g.ask(fmt.Sprint("kill ", left[0].PID))
	run("0 ", "unmap "+left[0].Path)
	west.must("image", "remove", "vms/db/xfs")
	run("0 /dev/nbd", "map vms/db/ext4 --read-only")
	run("0 ", "unmap "+link)
}
