//go:build medium || long

package devices_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"tidemark/e2e/harness"
	"tidemark/internal/base/fault"
	"tidemark/internal/device"
	"tidemark/internal/harness/fileload"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

const mappedImage = "vms/db/disk0"

// withDevices returns a site with mappedImage, its gateway hv1, and a host without devices.
func withDevices(t *testing.T, size string, flags ...string) (*harness.Site, *harness.Gateway, *harness.DeviceHost) {
	t.Helper()
	s := harness.StartSite(t, "east")
	s.CreateImage(mappedImage, size)
	return s, harness.StartGateway(t, []string{s.URL()}, append(flags, "--name", "hv1")...), harness.NewDeviceHost(t)
}

// TestShutdownEndsAllDevices leaves out a device that stays in use: the sync of this machine would wait for the paused
// devices of other tests. .ci/boot has one.
func TestShutdownEndsAllDevices(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	harness.Need(t, "mkfs.ext4", "unshare")
	s, g, h := withDevices(t, "16MiB")
	path := h.Attach(g, mappedImage)
	harness.RunTool(t, "", "mkfs.ext4", "-q", path)
	s.Must("image", "create", "vms/db/dead", "--size", "1MiB")
	h.KillHelper(h.Attach(g, "vms/db/dead"))

	// In this process's mount namespace, other tests could copy the mount, and so keep the device in use.
	const script = `mount "$1" "$2" && printf unsynced >"$2/file" && exec "$3" map shutdown --state "$4" --timeout "$5" 2>&1`
	out := harness.RunTool(t, "", "unshare", "--mount", "sh", "-c", script, "sh", path, t.TempDir(), harness.Program, h.State, harness.WaitTimeout.String())
	warning, rest, _ := strings.Cut(out, "\n")
	if left := h.List(); !harness.Contains(warning, "vms/db/dead") || rest != "shut down all devices\n" || len(left) > 0 {
		t.Fatalf("the shutdown prints %q, and leaves %+v", out, left)
	}
	folder := h.Mount(h.Attach(g, mappedImage), "ext4")
	if content := harness.FileOf(t, filepath.Join(folder, "file")); string(content) != "unsynced" {
		t.Errorf("the file has %q", content)
	}
}

// A service may still need a file system that is mounted inside a device's.
func TestShutdownLeavesOtherMounts(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	harness.Need(t, "mkfs.ext4", "unshare")
	s, g, h := withDevices(t, "16MiB")
	s.Must("image", "create", "vms/db/idle", "--size", "16MiB")
	outer, idle := h.Attach(g, mappedImage), h.Attach(g, "vms/db/idle")
	harness.RunTool(t, "", "mkfs.ext4", "-q", outer)
	harness.RunTool(t, "", "mkfs.ext4", "-q", idle)

	// The end of the idle device shows that the shutdown is under way.
	const script = `exec 2>&1
		mount --mkdir "$1" "$3/outer"; mount --mkdir "$2" "$3/idle"; mount --mkdir -t tmpfs none "$3/outer/other"
		"$4" map shutdown --state "$5" --timeout "$6" &
		while "$4" map list --state "$5" | grep -q vms/db/idle; do kill -0 $!; done
		umount "$3/outer/other"
		wait $!`
	out := harness.RunTool(t, "", "unshare", "--mount", "sh", "-ec", script, "sh", outer, idle, t.TempDir(), harness.Program, h.State, harness.WaitTimeout.String())
	if left := h.List(); out != "shut down all devices\n" || len(left) > 0 {
		t.Fatalf("the shutdown prints %q, and leaves %+v", out, left)
	}
}

func TestMapAndUnmap(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	harness.Need(t, "blkdiscard")
	s, g, h := withDevices(t, "16MiB")
	h.WantRefused(h.TryMap(g, "vms/db/none"), 3, "none")
	h.WantRefused(h.TryMap(&harness.Gateway{Socket: g.Socket + "-none"}, mappedImage), 5, "no gateway answers")
	h.WantRefused(h.TryMap(&harness.Gateway{Socket: s.Socket}, mappedImage), 5, "not the socket of a gateway")
	h.WantRefused(h.Run("unmap", mappedImage), 3, "not mapped")

	path, link := h.Attach(g, mappedImage), filepath.Join(h.Links, mappedImage)
	h.WantRefused(h.TryMap(g, mappedImage), 5, "is mapped for writing")
	if again := h.Attach(g, mappedImage, "--reuse"); again != path {
		t.Errorf("%s is reused as %s", path, again)
	}
	if all := h.List(); len(all) != 1 || all[0].Link != link || all[0].Size != 16<<20 || all[0].State != device.Connected {
		t.Errorf("the list is %+v", all)
	}
	h.Put(link, 0, 'a')
	h.Put(link, 2048, 'b')
	before := s.Allocated(mappedImage)
	harness.RunTool(t, "", "blkdiscard", "--offset", "8M", path)
	if h.Want(path, 2048, 0); s.Allocated(mappedImage) >= before {
		t.Errorf("a discard leaves all %d bytes allocated", before)
	}
	h.Put(path, 1, 'z')
	harness.RunTool(t, "", "blkdiscard", "--zeroout", "--offset", "4K", "--length", "4K", path)
	h.Want(path, 1, 0)

	s.Must("image", "resize", mappedImage, "--size", "32MiB")
	h.AwaitDevice(path, "has grown", func(d device.Device) bool { return d.Size == 32<<20 })
	h.Put(path, h.SizeOf(path)/4096-1, 'c')

	open, err := os.Open(path)
	h.Must(err)
	h.WantRefused(h.Run("unmap", path), 5, "in use")
	h.Must(open.Close())
	h.Want(path, 8191, 'c') // the refused unmap has no late effect

	s.Must("snap", "create", mappedImage+"@then")
	h.Put(path, 0, 'd')
	snapshot := h.Attach(g, mappedImage+"@then")
	if h.Want(snapshot, 0, 'a'); !h.AwaitState(snapshot, device.Connected).ReadOnly {
		t.Error("a snapshot is writable")
	}
	h.Unmap(mappedImage + "@then")
	h.Unmap(link)
	if left, err := os.ReadDir(h.Links); len(left)+len(h.List()) > 0 {
		t.Errorf("the links are %v (%v), and the devices %v", left, err, h.List())
	}
	s.Must("snap", "rollback", mappedImage+"@then") // nothing has the image open
}

// A mounted file system works on while the gateway and the owner are stopped and killed.
func TestMountedFileSystemSeesOnlyPauses(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		kind, cache, size, larger string
		length                    func(testing.TB)
		check                     []string
	}{
		{"ext4", "writeback", "32MiB", "64MiB", tier.Medium, []string{"e2fsck", "-fn"}},
		{"xfs", "none", "300MiB", "400MiB", tier.Long, []string{"xfs_repair", "-n"}},
	} {
		t.Run(c.kind, func(t *testing.T) {
			c.length(t)
			t.Parallel()
			harness.Need(t, "mkfs."+c.kind, c.check[0])
			s, g, h := withDevices(t, c.size, "--cache", c.cache)
			path := h.Attach(g, mappedImage)
			harness.RunTool(t, "", "mkfs."+c.kind, "-q", path)
			folder := h.Mount(path, c.kind)
			l := fileload.Start(folder)
			h.AwaitProgress(l, "the start")
			h.WantRefused(h.Run("unmap", mappedImage), 5, "in use")
			for name, strike := range map[string]func(){
				"a stop of the gateway": func() { g.Terminate(); h.AwaitState(path, device.Waiting); g.Start() },
				"a kill of the gateway": func() { g.Kill(); g.Start() },
				"a kill of the owner":   func() { s.Kill(); s.Start() },
				"a kill of both":        func() { s.Kill(); g.Kill(); g.Start(); s.Start() },
			} {
				strike()
				h.AwaitProgress(l, name)
			}
			size := h.SizeOf(path)
			s.Must("image", "resize", mappedImage, "--size", c.larger)
			harness.Await(t, harness.WaitTimeout, "the device grows", func() error { return harness.Unless(h.SizeOf(path) > size, "it has %d bytes", size) })
			if c.kind == "xfs" { // ext4 grows only with CAP_SYS_RESOURCE
				harness.RunTool(t, "", "xfs_growfs", folder)
			}
			h.AwaitProgress(l, "a resize")
			h.Must(errors.Join(l.Stop(), h.Unmount(folder)))
			h.Unmap(mappedImage)

			path = h.Attach(harness.StartGateway(t, []string{s.URL()}), mappedImage)
			harness.RunTool(t, "", c.check[0], c.check[1], path)
			folder = h.Mount(path, c.kind)
			h.Must(errors.Join(l.Verify(folder), h.Unmount(folder)))
			h.Unmap(path)
		})
	}
}

func TestMountedFileSystemFollowsItsDirectory(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	harness.Need(t, "mkfs.ext4")
	east, west, g := harness.GatewayOfTwoSites(t, func(first *harness.Site) { first.CreateImage(mappedImage, "32MiB") })
	h := harness.NewDeviceHost(t)
	path := h.Attach(g, mappedImage)
	harness.RunTool(t, "", "mkfs.ext4", "-q", path)
	folder := h.Mount(path, "ext4")
	l := fileload.Start(folder)
	harness.TakeOverAndFailOver(east, west, func(after string) { h.AwaitProgress(l, after) })
	g.Kill()
	g.Start()
	h.AwaitProgress(l, "a kill of the gateway")
	h.Must(errors.Join(l.Stop(), h.Unmount(folder)))
	h.Unmap(path)
	h.Must(l.Verify(h.Mount(h.Attach(g, mappedImage), "ext4")))
}

func TestDeviceHasOneWriter(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	s, g, h := withDevices(t, "1MiB")
	other := harness.StartGateway(t, []string{s.URL()}, "--name", "hv2")
	first := h.Attach(g, mappedImage)
	g.Kill()
	g.Start()
	h.WantRefused(h.TryMap(g, mappedImage), 5, "is mapped for writing")
	h.WantRefused(h.TryMap(other, mappedImage), 5, "hv1")
	h.Put(first, 0, 'a')
	for _, at := range []*harness.Gateway{g, other} {
		guest := at.Dial(mappedImage)
		if err := guest.WriteAt(t.Context(), harness.TextBlock("guest"), 0, true); err == nil {
			t.Fatal("a guest writes beside the device")
		}
		harness.HangUp(guest)
	}

	g.Kill()
	second := h.Attach(other, mappedImage) // which evicts hv1
	h.Want(filepath.Join(h.Links, mappedImage), 0, 'a')
	h.Put(second, 0, 'b')
	h.WantRefused(h.Run("unmap", mappedImage), 2, "2 devices")
	h.Unmap(second)
	g.Start()
	h.WantEIO(first, true)
	g.Kill()
	g.Start()
	h.WantEIO(first, true)
	h.AwaitState(first, device.Failed)
	h.Unmap(mappedImage)
	h.Want(h.Attach(g, mappedImage), 0, 'b')

	s.Must("image", "feature", "enable", mappedImage, "shared")
	h.Put(h.Attach(other, mappedImage), 0, 'c')
	h.Want(h.Attach(g, mappedImage), 0, 'c')
}

func TestDeviceNeverContinuesOnOtherContent(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s, g, h := withDevices(t, "1MiB")
	path := h.Attach(g, mappedImage)
	h.Put(path, 0, 'a')
	g.Kill()
	s.Must("image", "rename", mappedImage, "old")
	s.CreateImage(mappedImage, "1MiB")
	g.Start()
	h.Want(path, 0, 'a')
	h.AwaitDevice(path, "knows its new name", func(d device.Device) bool { return d.NewName == "vms/db/old" })
	h.WantRefused(h.TryMap(g, mappedImage, "--reuse"), 4, "renamed")
	h.Unmap(path)

	path = h.Attach(g, mappedImage)
	g.Kill()
	s.Must("client", "evict", "vms/db", "hv1")
	s.Must("image", "remove", mappedImage)
	s.CreateImage(mappedImage, "1MiB")
	g.Start()
	h.WantEIO(path, true)
	h.Unmap(path)

	path = h.Attach(g, mappedImage)
	s.Must("snap", "create", mappedImage+"@empty")
	h.Put(path, 0, 'b')
	h.Unmap(path)
	path = h.Attach(g, mappedImage, "--read-only")
	h.Want(path, 0, 'b')
	s.Must("snap", "rollback", mappedImage+"@empty")
	h.WantEIO(path, false)
	h.Unmap(path)
}

func TestUnmapCleansUpAfterAKilledHelper(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s, g, h := withDevices(t, "1MiB")
	path := h.Attach(g, mappedImage)
	h.Put(path, 0, 'a')
	open, err := os.Open(path)
	h.Must(err)
	h.KillHelper(path)
	h.WantEIO(path, true)
	h.WantRefused(h.TryMap(g, mappedImage, "--reuse"), 5, "unmap it first")
	h.WantRefused(h.Run("unmap", mappedImage), 5, "in use")
	h.Must(open.Close())
	h.Unmap(mappedImage)
	s.Must("image", "remove", mappedImage)
	if left, err := filepath.Glob(filepath.Join(h.State, "*.*")); len(left) > 0 {
		t.Errorf("the state has %v (%v)", left, err)
	}
}

func TestDeadDevicesLinkNeverLeadsToAnother(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s, g, h := withDevices(t, "1MiB")
	s.CreateImage("vms/db/next", "1MiB")
	path, link := h.Attach(g, mappedImage), filepath.Join(h.Links, mappedImage)
	h.KillHelper(path)
	loop, err := os.Open(path)
	h.Must(err)
	h.Must(errors.Join(unix.IoctlSetInt(int(loop.Fd()), unix.LOOP_CLR_FD, 0), loop.Close())) // as `losetup -d` does
	h.AwaitState("", device.Dead)

	next := h.Attach(g, "vms/db/next")
	if target, err := os.Readlink(link); err == nil {
		t.Fatalf("the link still leads to %s", target)
	}
	if files, err := os.ReadDir(filepath.Join(h.State, "udev")); len(files) != 1 {
		t.Errorf("udev finds %v (%v)", files, err)
	}
	h.Must(os.Symlink(next, link)) // as if it had stayed
	h.Unmap(link)
	if all := h.List(); len(all) != 1 || all[0].Path != next {
		t.Errorf("the list is %+v", all)
	}
}

func TestUnmapEndsOnlyALossThatWasTold(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const idle, told, unattended = harness.GuestDirectory + "/idle", harness.GuestDirectory + "/told", harness.GuestDirectory + "/unattended"
	images, h := []string{idle, told, unattended}, harness.NewDeviceHost(t)
	east, west := harness.Pair(t)
	for _, image := range images {
		east.CreateImage(image, "1MiB")
	}
	west.Must("mirror", "add", harness.GuestDirectory)
	harness.AwaitLevel(t, east, west, harness.GuestDirectory)
	g := harness.StartGateway(t, []string{east.URL(), west.URL()})
	west.Terminate()
	for _, image := range images {
		h.Put(h.Attach(g, image), 0, 'a')
		h.Unmap(image)
	}
	g.Terminate() // no front log has the writes any more
	g.Start()
	driver := device.Host{Gateway: g.Socket, State: h.State, Links: h.Links, Driver: device.FUSE, Helper: []string{harness.Program, "map", "helper"}}
	paths := map[string]string{}
	for _, image := range images {
		d, err := driver.Map(t.Context(), device.Request{Image: image, Unattended: image == unattended})
		h.Must(err)
		paths[image] = d.Path
	}
	east.Kill()
	west.Start()
	west.Must("mirror", "promote", "--force", harness.GuestDirectory)

	for _, image := range images {
		if h.AwaitState(paths[image], device.Failed); image != idle {
			h.WantEIO(paths[image], true)
		}
		if r := h.Run("unmap", image); r.Code != 0 || !harness.Contains(r.Stderr, "may lack some of its writes") {
			t.Fatal(r)
		}
		if image != told {
			if r := h.TryMap(g, image); r.Code == 0 || !harness.Contains(r.Stderr, "client clear "+image) {
				t.Fatal(r)
			}
			west.Must("client", "clear", image)
		}
		h.Want(h.Attach(g, image), 0, 0)
	}
}

func TestDevicesOutliveMapServe(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	_, g, h := withDevices(t, "1MiB")
	remote := device.Remote{Socket: filepath.Join(h.State, "control.sock")}
	serve := func() *harness.Process {
		p := harness.StartProcess(t, "map serve", filepath.Join(t.TempDir(), "log"), harness.Program, "map", "serve",
			"--socket", remote.Socket, "--gateway", g.Socket, "--state", h.State, "--links", h.Links, "--driver", "fuse")
		p.AwaitReady(t)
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
	if h.Must(errors.Join(errs[:]...)); all != [4]device.Device{all[0], all[0], all[0], all[0]} {
		t.Fatalf("one image has the devices %+v", all)
	}
	p.Kill()
	if _, err := remote.List(t.Context()); fault.CodeOf(err) != fault.NotReady {
		t.Errorf("without the service: %v", err)
	}
	h.Put(all[0].Path, 0, 'a')

	p = serve()
	_, err := remote.Map(t.Context(), device.Request{Image: mappedImage, Additional: true})
	if held, ok := errors.AsType[*device.HeldError](err); !ok || held.Name != "hv1" || fault.CodeOf(err) != fault.Busy {
		t.Errorf("a second writer gets %v", err)
	}
	if _, err := remote.Map(t.Context(), device.Request{Image: mappedImage, ReadOnly: true}); fault.CodeOf(err) != fault.Exists {
		t.Errorf("the other mode gets %v", err)
	}
	h.Must(remote.Unmap(t.Context(), mappedImage))
	if err := remote.Unmap(t.Context(), mappedImage); fault.CodeOf(err) != fault.NotFound || p.Stop(t) != 0 {
		t.Errorf("a second unmap gets %v", err)
	}
}
