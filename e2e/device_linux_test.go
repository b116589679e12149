package e2e_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"tidemark/internal/base/fault"
	"tidemark/internal/device"
	"tidemark/internal/harness/fileload"
	"tidemark/internal/harness/sitetest"
)

const mappedImage = "vms/db/disk0"

// withDevices returns a site with mappedImage, its gateway hv1, and a host without devices.
func withDevices(t *testing.T, size string, flags ...string) (*site, *gateway, *deviceHost) {
	t.Helper()
	s := startSite(t, "east")
	s.createImage(mappedImage, size)
	return s, startGateway(t, []string{s.url()}, append(flags, "--name", "hv1")...), newDeviceHost(t)
}

// TestShutdownEndsAllDevices leaves out a device that stays in use: the sync of this machine would wait for the paused
// devices of other tests. .ci/boot has one.
func TestShutdownEndsAllDevices(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	need(t, "mkfs.ext4", "unshare")
	s, g, h := withDevices(t, "16MiB")
	path := h.attach(g, mappedImage)
	runTool(t, "", "mkfs.ext4", "-q", path)
	s.must("image", "create", "vms/db/dead", "--size", "1MiB")
	h.killHelper(h.attach(g, "vms/db/dead"))

	// In this process's mount namespace, other tests could copy the mount, and so keep the device in use.
	const script = `mount "$1" "$2" && printf unsynced >"$2/file" && exec "$3" map shutdown --state "$4" --timeout "$5" 2>&1`
	out := runTool(t, "", "unshare", "--mount", "sh", "-c", script, "sh", path, t.TempDir(), tidemark, h.state, waitTimeout.String())
	warning, rest, _ := strings.Cut(out, "\n")
	if left := h.list(); !contains(warning, "vms/db/dead") || rest != "shut down all devices\n" || len(left) > 0 {
		t.Fatalf("the shutdown prints %q, and leaves %+v", out, left)
	}
	folder := h.mount(h.attach(g, mappedImage), "ext4")
	if content := fileOf(t, filepath.Join(folder, "file")); string(content) != "unsynced" {
		t.Errorf("the file has %q", content)
	}
}

// A service may still need a file system that is mounted inside a device's.
func TestShutdownLeavesOtherMounts(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	need(t, "mkfs.ext4", "unshare")
	s, g, h := withDevices(t, "16MiB")
	s.must("image", "create", "vms/db/idle", "--size", "16MiB")
	outer, idle := h.attach(g, mappedImage), h.attach(g, "vms/db/idle")
	runTool(t, "", "mkfs.ext4", "-q", outer)
	runTool(t, "", "mkfs.ext4", "-q", idle)

	// The end of the idle device shows that the shutdown is under way.
	const script = `exec 2>&1
		mount --mkdir "$1" "$3/outer"; mount --mkdir "$2" "$3/idle"; mount --mkdir -t tmpfs none "$3/outer/other"
		"$4" map shutdown --state "$5" --timeout "$6" &
		while "$4" map list --state "$5" | grep -q vms/db/idle; do kill -0 $!; done
		umount "$3/outer/other"
		wait $!`
	out := runTool(t, "", "unshare", "--mount", "sh", "-ec", script, "sh", outer, idle, t.TempDir(), tidemark, h.state, waitTimeout.String())
	if left := h.list(); out != "shut down all devices\n" || len(left) > 0 {
		t.Fatalf("the shutdown prints %q, and leaves %+v", out, left)
	}
}

func TestMapAndUnmap(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	need(t, "blkdiscard")
	s, g, h := withDevices(t, "16MiB")
	h.wantRefused(h.tryMap(g, "vms/db/none"), 3, "none")
	h.wantRefused(h.tryMap(&gateway{socket: g.socket + "-none"}, mappedImage), 5, "no gateway answers")
	h.wantRefused(h.tryMap(&gateway{socket: s.socket}, mappedImage), 5, "not the socket of a gateway")
	h.wantRefused(h.run("unmap", mappedImage), 3, "not mapped")

	path, link := h.attach(g, mappedImage), filepath.Join(h.links, mappedImage)
	h.wantRefused(h.tryMap(g, mappedImage), 5, "is mapped for writing")
	if again := h.attach(g, mappedImage, "--reuse"); again != path {
		t.Errorf("%s is reused as %s", path, again)
	}
	if all := h.list(); len(all) != 1 || all[0].Link != link || all[0].Size != 16<<20 || all[0].State != device.Connected {
		t.Errorf("the list is %+v", all)
	}
	h.put(link, 0, 'a')
	h.put(link, 2048, 'b')
	before := s.allocated(mappedImage)
	runTool(t, "", "blkdiscard", "--offset", "8M", path)
	if h.want(path, 2048, 0); s.allocated(mappedImage) >= before {
		t.Errorf("a discard leaves all %d bytes allocated", before)
	}
	h.put(path, 1, 'z')
	runTool(t, "", "blkdiscard", "--zeroout", "--offset", "4K", "--length", "4K", path)
	h.want(path, 1, 0)

	s.must("image", "resize", mappedImage, "--size", "32MiB")
	h.awaitDevice(path, "has grown", func(d device.Device) bool { return d.Size == 32<<20 })
	h.put(path, h.sizeOf(path)/4096-1, 'c')

	open, err := os.Open(path)
	h.must(err)
	h.wantRefused(h.run("unmap", path), 5, "in use")
	h.must(open.Close())
	h.want(path, 8191, 'c') // the refused unmap has no late effect

	s.must("snap", "create", mappedImage+"@then")
	h.put(path, 0, 'd')
	snapshot := h.attach(g, mappedImage+"@then")
	if h.want(snapshot, 0, 'a'); !h.awaitState(snapshot, device.Connected).ReadOnly {
		t.Error("a snapshot is writable")
	}
	h.unmap(mappedImage + "@then")
	h.unmap(link)
	if left, err := os.ReadDir(h.links); len(left)+len(h.list()) > 0 {
		t.Errorf("the links are %v (%v), and the devices %v", left, err, h.list())
	}
	s.must("snap", "rollback", mappedImage+"@then") // nothing has the image open
}

// A mounted file system works on while the gateway and the owner are stopped and killed.
func TestMountedFileSystemSeesOnlyPauses(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		kind, cache, size, larger string
		length                    func(testing.TB)
		check                     []string
	}{
		{"ext4", "writeback", "32MiB", "64MiB", sitetest.Medium, []string{"e2fsck", "-fn"}},
		{"xfs", "none", "300MiB", "400MiB", sitetest.Long, []string{"xfs_repair", "-n"}},
	} {
		t.Run(c.kind, func(t *testing.T) {
			c.length(t)
			t.Parallel()
			need(t, "mkfs."+c.kind, c.check[0])
			s, g, h := withDevices(t, c.size, "--cache", c.cache)
			path := h.attach(g, mappedImage)
			runTool(t, "", "mkfs."+c.kind, "-q", path)
			folder := h.mount(path, c.kind)
			l := fileload.Start(folder)
			h.awaitProgress(l, "the start")
			h.wantRefused(h.run("unmap", mappedImage), 5, "in use")
			for name, strike := range map[string]func(){
				"a stop of the gateway": func() { g.terminate(); h.awaitState(path, device.Waiting); g.start() },
				"a kill of the gateway": func() { g.kill(); g.start() },
				"a kill of the owner":   func() { s.kill(); s.start() },
				"a kill of both":        func() { s.kill(); g.kill(); g.start(); s.start() },
			} {
				strike()
				h.awaitProgress(l, name)
			}
			size := h.sizeOf(path)
			s.must("image", "resize", mappedImage, "--size", c.larger)
			await(t, waitTimeout, "the device grows", func() error { return unless(h.sizeOf(path) > size, "it has %d bytes", size) })
			if c.kind == "xfs" { // ext4 grows only with CAP_SYS_RESOURCE
				runTool(t, "", "xfs_growfs", folder)
			}
			h.awaitProgress(l, "a resize")
			h.must(errors.Join(l.Stop(), h.unmount(folder)))
			h.unmap(mappedImage)

			path = h.attach(startGateway(t, []string{s.url()}), mappedImage)
			runTool(t, "", c.check[0], c.check[1], path)
			folder = h.mount(path, c.kind)
			h.must(errors.Join(l.Verify(folder), h.unmount(folder)))
			h.unmap(path)
		})
	}
}

func TestMountedFileSystemFollowsItsDirectory(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	need(t, "mkfs.ext4")
	east, west, g := gatewayOfTwoSites(t, func(first *site) { first.createImage(mappedImage, "32MiB") })
	h := newDeviceHost(t)
	path := h.attach(g, mappedImage)
	runTool(t, "", "mkfs.ext4", "-q", path)
	folder := h.mount(path, "ext4")
	l := fileload.Start(folder)
	takeOverAndFailOver(east, west, func(after string) { h.awaitProgress(l, after) })
	g.kill()
	g.start()
	h.awaitProgress(l, "a kill of the gateway")
	h.must(errors.Join(l.Stop(), h.unmount(folder)))
	h.unmap(path)
	h.must(l.Verify(h.mount(h.attach(g, mappedImage), "ext4")))
}

func TestDeviceHasOneWriter(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	s, g, h := withDevices(t, "1MiB")
	other := startGateway(t, []string{s.url()}, "--name", "hv2")
	first := h.attach(g, mappedImage)
	g.kill()
	g.start()
	h.wantRefused(h.tryMap(g, mappedImage), 5, "is mapped for writing")
	h.wantRefused(h.tryMap(other, mappedImage), 5, "hv1")
	h.put(first, 0, 'a')
	for _, at := range []*gateway{g, other} {
		guest := at.dial(mappedImage)
		if err := guest.WriteAt(t.Context(), textBlock("guest"), 0, true); err == nil {
			t.Fatal("a guest writes beside the device")
		}
		hangUp(guest)
	}

	g.kill()
	second := h.attach(other, mappedImage) // which evicts hv1
	h.want(filepath.Join(h.links, mappedImage), 0, 'a')
	h.put(second, 0, 'b')
	h.wantRefused(h.run("unmap", mappedImage), 2, "2 devices")
	h.unmap(second)
	g.start()
	h.wantEIO(first, true)
	g.kill()
	g.start()
	h.wantEIO(first, true)
	h.awaitState(first, device.Failed)
	h.unmap(mappedImage)
	h.want(h.attach(g, mappedImage), 0, 'b')

	s.must("image", "feature", "enable", mappedImage, "shared")
	h.put(h.attach(other, mappedImage), 0, 'c')
	h.want(h.attach(g, mappedImage), 0, 'c')
}

func TestDeviceNeverContinuesOnOtherContent(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	s, g, h := withDevices(t, "1MiB")
	path := h.attach(g, mappedImage)
	h.put(path, 0, 'a')
	g.kill()
	s.must("image", "rename", mappedImage, "old")
	s.createImage(mappedImage, "1MiB")
	g.start()
	h.want(path, 0, 'a')
	h.awaitDevice(path, "knows its new name", func(d device.Device) bool { return d.NewName == "vms/db/old" })
	h.wantRefused(h.tryMap(g, mappedImage, "--reuse"), 4, "renamed")
	h.unmap(path)

	path = h.attach(g, mappedImage)
	g.kill()
	s.must("client", "evict", "vms/db", "hv1")
	s.must("image", "remove", mappedImage)
	s.createImage(mappedImage, "1MiB")
	g.start()
	h.wantEIO(path, true)
	h.unmap(path)

	path = h.attach(g, mappedImage)
	s.must("snap", "create", mappedImage+"@empty")
	h.put(path, 0, 'b')
	h.unmap(path)
	path = h.attach(g, mappedImage, "--read-only")
	h.want(path, 0, 'b')
	s.must("snap", "rollback", mappedImage+"@empty")
	h.wantEIO(path, false)
	h.unmap(path)
}

func TestUnmapCleansUpAfterAKilledHelper(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	s, g, h := withDevices(t, "1MiB")
	path := h.attach(g, mappedImage)
	h.put(path, 0, 'a')
	open, err := os.Open(path)
	h.must(err)
	h.killHelper(path)
	h.wantEIO(path, true)
	h.wantRefused(h.tryMap(g, mappedImage, "--reuse"), 5, "unmap it first")
	h.wantRefused(h.run("unmap", mappedImage), 5, "in use")
	h.must(open.Close())
	h.unmap(mappedImage)
	s.must("image", "remove", mappedImage)
	if left, err := filepath.Glob(filepath.Join(h.state, "*.*")); len(left) > 0 {
		t.Errorf("the state has %v (%v)", left, err)
	}
}

func TestDeadDevicesLinkNeverLeadsToAnother(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	s, g, h := withDevices(t, "1MiB")
	s.createImage("vms/db/next", "1MiB")
	path, link := h.attach(g, mappedImage), filepath.Join(h.links, mappedImage)
	h.killHelper(path)
	loop, err := os.Open(path)
	h.must(err)
	h.must(errors.Join(unix.IoctlSetInt(int(loop.Fd()), unix.LOOP_CLR_FD, 0), loop.Close())) // as `losetup -d` does
	h.awaitState("", device.Dead)

	next := h.attach(g, "vms/db/next")
	if target, err := os.Readlink(link); err == nil {
		t.Fatalf("the link still leads to %s", target)
	}
	if files, err := os.ReadDir(filepath.Join(h.state, "udev")); len(files) != 1 {
		t.Errorf("udev finds %v (%v)", files, err)
	}
	h.must(os.Symlink(next, link)) // as if it had stayed
	h.unmap(link)
	if all := h.list(); len(all) != 1 || all[0].Path != next {
		t.Errorf("the list is %+v", all)
	}
}

func TestUnmapEndsOnlyALossThatWasTold(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const idle, told, unattended = guestDirectory + "/idle", guestDirectory + "/told", guestDirectory + "/unattended"
	images, h := []string{idle, told, unattended}, newDeviceHost(t)
	east, west := pair(t)
	for _, image := range images {
		east.createImage(image, "1MiB")
	}
	west.must("mirror", "add", guestDirectory)
	awaitLevel(t, east, west, guestDirectory)
	g := startGateway(t, []string{east.url(), west.url()})
	west.terminate()
	for _, image := range images {
		h.put(h.attach(g, image), 0, 'a')
		h.unmap(image)
	}
	g.terminate() // no front log has the writes any more
	g.start()
	driver := device.Host{Gateway: g.socket, State: h.state, Links: h.links, Driver: device.FUSE, Helper: []string{tidemark, "map", "helper"}}
	paths := map[string]string{}
	for _, image := range images {
		d, err := driver.Map(t.Context(), device.Request{Image: image, Unattended: image == unattended})
		h.must(err)
		paths[image] = d.Path
	}
	east.kill()
	west.start()
	west.must("mirror", "promote", "--force", guestDirectory)

	for _, image := range images {
		if h.awaitState(paths[image], device.Failed); image != idle {
			h.wantEIO(paths[image], true)
		}
		if r := h.run("unmap", image); r.code != 0 || !contains(r.stderr, "may lack some of its writes") {
			t.Fatal(r)
		}
		if image != told {
			if r := h.tryMap(g, image); r.code == 0 || !contains(r.stderr, "client clear "+image) {
				t.Fatal(r)
			}
			west.must("client", "clear", image)
		}
		h.want(h.attach(g, image), 0, 0)
	}
}

func TestDevicesOutliveMapServe(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	_, g, h := withDevices(t, "1MiB")
	remote := device.Remote{Socket: filepath.Join(h.state, "control.sock")}
	serve := func() *process {
		p := startProcess(t, "map serve", filepath.Join(t.TempDir(), "log"), tidemark, "map", "serve",
			"--socket", remote.Socket, "--gateway", g.socket, "--state", h.state, "--links", h.links, "--driver", "fuse")
		p.awaitReady(t)
		return p
	}
	p, req := serve(), device.Request{Image: mappedImage}
	var all [4]device.Device
	var errs [len(all)]error
	var mapping sync.WaitGroup
	for i := range all {
		mapping.Go(func() { all[i], errs[i] = remote.Map(t.Context(), req) })
	}
	mapping.Wait()
	if h.must(errors.Join(errs[:]...)); all != [4]device.Device{all[0], all[0], all[0], all[0]} {
		t.Fatalf("one image has the devices %+v", all)
	}
	p.kill()
	if _, err := remote.List(t.Context()); fault.CodeOf(err) != fault.NotReady {
		t.Errorf("without the service: %v", err)
	}
	h.put(all[0].Path, 0, 'a')

	p = serve()
	_, err := remote.Map(t.Context(), device.Request{Image: mappedImage, Additional: true})
	if held, ok := errors.AsType[*device.HeldError](err); !ok || held.Name != "hv1" || fault.CodeOf(err) != fault.Busy {
		t.Errorf("a second writer gets %v", err)
	}
	if _, err := remote.Map(t.Context(), device.Request{Image: mappedImage, ReadOnly: true}); fault.CodeOf(err) != fault.Exists {
		t.Errorf("the other mode gets %v", err)
	}
	h.must(remote.Unmap(t.Context(), mappedImage))
	if err := remote.Unmap(t.Context(), mappedImage); fault.CodeOf(err) != fault.NotFound || p.stop(t) != 0 {
		t.Errorf("a second unmap gets %v", err)
	}
}
