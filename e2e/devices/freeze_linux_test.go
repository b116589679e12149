//go:build medium || long

package devices_test

import (
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/freezer"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

const frozenImage = "vms/db/my disk"

// hookHost is a `tidemark freezer` with the shipped hook for file systems, and a mounted ext4 that it can freeze.
type hookHost struct {
	t                  *testing.T
	dir, socket, mount string
	timeouts           freezer.Timeouts // of its next start
	undo               []func()
	*harness.Process
}

func startHookHost(t *testing.T) *hookHost {
	t.Helper()
	harness.Need(t, "nbdfuse", "nbdcopy", "losetup", "fsfreeze", "mkfs.ext4", "dumpe2fs", "debugfs")
	if _, err := os.Stat("/dev/fuse"); err != nil || os.Geteuid() != 0 {
		tier.Missing(t, "only root mounts disks, and this one needs /dev/fuse")
	}
	h := &hookHost{t: t, dir: harness.ShortDir(t), timeouts: freezer.DefaultTimeouts()}
	h.socket, h.mount = h.dir+"/socket", h.dir+"/a mount"
	h.tool("install", "-D", "-m", "755", "-t", "hooks", mustAbs(t, "../../deploy/freeze.d/60-fsfreeze"))
	h.start()
	return h
}

func mustAbs(t *testing.T, path string) string {
	t.Helper()
	path, err := filepath.Abs(path)
	if err != nil {
		t.Fatal(err)
	}
	return path
}

func (h *hookHost) tool(tool string, args ...string) string {
	h.t.Helper()
	return strings.TrimSpace(harness.RunTool(h.t, h.dir, tool, args...))
}

func (h *hookHost) start() {
	h.t.Helper()
	cmd := exec.Command(harness.Program, "freezer", "--socket", h.socket, "--hooks", "hooks", "--state", "state")
	cmd.Dir, cmd.Env = h.dir, append(os.Environ(), "TIDEMARK_DEVICE_LINKS="+h.dir+"/mapped", "TIDEMARK_OTHER_DEVICE_LINKS="+h.dir+"/other")
	timeouts, _ := json.Marshal(map[string]any{"Freezer": h.timeouts}) // it has only numbers
	cmd.Env = append(cmd.Env, "TEST_TIMEOUTS="+string(timeouts))
	h.Process = harness.StartCommand(h.t, "freezer", h.dir+"/freezer.log", cmd)
	h.AwaitReady(h.t)
}

// atEnd runs a tool at detach, or else when the test ends, whose context is over by then.
func (h *hookHost) atEnd(tool string, args ...string) {
	path, _ := harness.ToolPath(tool)
	undo := sync.OnceFunc(func() { _ = exec.Command(path, args...).Run() }) // the test may have done it
	h.undo = append(h.undo, undo)
	h.t.Cleanup(undo)
}

// detach reverses attach. A test that restarts its site must call it, because the cleanups would end the site first.
func (h *hookHost) detach() {
	for _, undo := range slices.Backward(h.undo) {
		undo()
	}
}

// attach mounts a new ext4 on an export, and links its device in a folder.
func (h *hookHost) attach(socket, links string) {
	h.t.Helper()
	file, link := h.dir+"/file", filepath.Join(h.dir, links, frozenImage)
	h.tool("mkdir", "-p", h.mount, filepath.Dir(link))
	h.tool("touch", file)
	uri := "nbd+unix:///" + strings.ReplaceAll(frozenImage, " ", "%20") + "?socket=" + socket
	harness.StartProcess(h.t, "nbdfuse", h.dir+"/nbdfuse.log", "nbdfuse", file, uri)
	h.atEnd("umount", "--lazy", file)
	harness.Await(h.t, harness.WaitTimeout, "nbdfuse serves", func() error {
		info, err := os.Stat(file)
		return errors.Join(err, harness.Unless(err != nil || info.Size() > 0, "the file is empty"))
	})
	device := h.tool("losetup", "--find", "--show", file)
	h.atEnd("losetup", "--detach", device)
	h.tool("mkfs.ext4", "-q", "-E", "nodiscard", device)
	h.tool("mount", device, h.mount)
	h.atEnd("umount", "--lazy", h.mount) // a child that another test is starting may still have a file of it open
	h.atEnd("sh", "-c", `PATH=$PATH:/usr/sbin; mountpoint -q "$0" && fsfreeze --unfreeze "$0"`, h.mount)
	h.tool("ln", "-s", device, link)
}

// write writes a file without a sync. It fails the test if the file system stays frozen.
func (h *hookHost) write(name string) {
	h.t.Helper()
	done := make(chan error, 1)
	go func() { done <- os.WriteFile(filepath.Join(h.mount, name), []byte(name), 0o600) }()
	harness.Await(h.t, harness.WaitTimeout, "the file system takes a write", func() error { return harness.Unless(len(done) > 0, "it is frozen") })
	if err := <-done; err != nil {
		h.t.Fatal(err)
	}
}

// inspect reports whether a snapshot needs recovery, and whether it has a file that write has made.
func (h *hookHost) inspect(s *harness.Site, snapshot, file string) (needsRecovery, hasFile bool) {
	h.t.Helper()
	h.tool("nbdcopy", s.URI(strings.ReplaceAll(frozenImage, " ", "%20")+"@"+snapshot), snapshot+".img")
	return harness.Contains(h.tool("dumpe2fs", "-h", snapshot+".img"), "needs_recovery"),
		strings.HasSuffix(h.tool("debugfs", "-R", "cat /"+file, snapshot+".img"), "\n"+file)
}

// frozenSnapshots returns the names of the frozen snapshots of frozenImage.
func frozenSnapshots(s *harness.Site) string {
	s.T.Helper()
	var names []string
	for _, one := range harness.Query[[]api.Snapshot](s, "snap", "list", frozenImage) {
		if one.Frozen {
			names = append(names, one.Snapshot)
		}
	}
	return strings.Join(names, " ")
}

func TestFrozenSnapshotNeedsNoRecovery(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	h := startHookHost(t)
	east, west := harness.Pair(t)
	east.CreateImage(frozenImage, "16MiB")
	g := harness.StartGateway(t, []string{east.URL()}, "--freezer", h.socket, "--cache", "writeback")
	h.attach(g.Socket, "mapped")

	east.Must("snap", "create", frozenImage+"@plain")
	if needsRecovery, _ := h.inspect(east, "plain", "first"); !needsRecovery {
		t.Error("a snapshot of a mounted ext4 is clean without a freeze")
	}
	h.write("first")
	east.Must("snap", "create", frozenImage+"@image", "--freeze")
	west.Must("mirror", "add", "vms/db") // the first sync brings one flag, and the journal the other
	harness.AwaitLevel(t, east, west, "vms/db")
	h.write("second")
	east.Must("snap", "create", "vms/db@directory", "--freeze")
	h.write("third")
	h.tool("sync", "--file-system", h.mount)
	harness.AwaitLevel(t, east, west, "vms/db")
	for snapshot, file := range map[string]string{"image": "first", "directory": "second"} {
		if needsRecovery, hasFile := h.inspect(west, snapshot, file); needsRecovery || !hasFile {
			t.Errorf("snapshot %s: it needs recovery: %v; it has the unsynced file: %v", snapshot, needsRecovery, hasFile)
		}
	}
	west.Kill()
	west.Start()
	harness.AwaitLevel(t, east, west, "vms/db")
	if here, there := frozenSnapshots(east), frozenSnapshots(west); here != "image directory" || there != here {
		t.Errorf("frozen are %q, and at the replica %q", here, there)
	}

	err := freezer.At(h.socket, h.mount+"/lost+found")(t.Context(), []string{frozenImage}, func() { t.Error("Tidemark's data is frozen") }, nil)
	if err == nil || !harness.Contains(err.Error(), "is never frozen, because it holds") {
		t.Errorf("with a data folder on the file system: %v", err)
	}
	h.tool("fsfreeze", "--freeze", h.mount)
	if e := east.Refused(5, "busy", "snap", "create", "vms/db@twice", "--freeze"); !harness.Contains(e.Message, "resource busy") {
		t.Errorf("frozen by an operator: %+v", e)
	}
	h.tool("fsfreeze", "--unfreeze", h.mount) // it fails if the hook has thawed what it did not freeze
}

// A frozen file system would stay so without its mount, and keep its device, as when a container stops.
func TestFrozenFileSystemStaysMountedUntilItsThaw(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	h := startHookHost(t)
	s := harness.StartSite(t, "east")
	s.CreateImage(frozenImage, "16MiB")
	h.attach(s.Socket, "other")
	device, thaw := h.tool("readlink", "other/"+frozenImage), make(chan struct{})
	err := freezer.At(h.socket, s.Data())(t.Context(), []string{frozenImage}, func() {
		defer close(thaw)
		if said := h.tool("sh", "-c", `LC_ALL=C umount "$0" 2>&1 && mount "$1" "$0"; true`, h.mount, device); !harness.Contains(said, "busy") {
			t.Errorf("while it is frozen, umount says %q", said)
		}
	}, thaw)
	if err != nil {
		t.Fatal(err)
	}
	h.tool("umount", h.mount)
}

// A hook after the shipped one keeps the freeze from ending, while the test does something.
func TestThawAlwaysFollows(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	h := startHookHost(t)
	s := harness.StartSite(t, "east")
	s.CreateImage(frozenImage, "16MiB")
	wire := harness.NewLink(t, s.NATS, 0)
	g := harness.StartGateway(t, []string{wire.URL()}, "--freezer", h.socket)
	h.attach(g.Socket, "other")
	defer h.detach()
	const waiting = "#!/bin/sh\n[ $1 = thaw ] || { cd %s; touch reached; while [ -e reached ]; do sleep 0.05; done; }\n"
	h.tool("sh", "-c", `printf "$0" "$1" >hooks/90-wait; chmod 755 hooks/90-wait`, waiting, h.dir)
	proceed := func() { h.tool("rm", "reached") }

	for _, c := range []struct {
		name, text string
		happen     func() // without it, the freeze reaches its limit
	}{
		{"the freezer is killed", "its freezer has gone", func() { h.Kill(); h.start() }},
		{"the freezer stops", "the freezer is stopping", func() { h.Stop(t); h.start() }},
		{"the link is cut", "its connection has ended", func() {
			before := g.Logged(harness.OwnerMissed)
			wire.Cut()
			g.AwaitLogged(harness.OwnerMissed, before+1)
			wire.Heal()
		}},
		{"the site is killed", "", func() { s.Kill(); s.Start() }},
		{"an operator thaws", "does not confirm", func() { h.tool("fsfreeze", "--unfreeze", h.mount); proceed() }},
		{"the hook hangs", "has reached its limit of 4s", nil},
	} {
		if t.Log(c.name); c.happen == nil {
			h.timeouts.Hold = 4 * time.Second
			h.Stop(t)
			h.start()
		}
		ended := make(chan harness.Result, 1)
		go func() { ended <- s.Run("snap", "create", "vms/db@s", "--freeze", "--timeout", "30s") }()
		harness.Await(t, harness.WaitTimeout, "the file system is frozen", func() error {
			_, err := os.Stat(h.dir + "/reached")
			if err == nil || len(ended) == 0 {
				return err
			}
			if c.happen != nil {
				t.Fatalf("the command has ended before its freeze: %v", <-ended)
			}
			return nil // on a busy machine, the limit can come first
		})
		if c.happen != nil {
			c.happen()
		}
		h.write("after")
		if r := <-ended; r.Code == 0 || !harness.Contains(r.Stderr, c.text) {
			t.Errorf("%s: %v", c.name, r)
		}
		h.tool("rm", "-f", "reached")
		harness.Await(t, harness.WaitTimeout, "the freezer has nothing left", func() error {
			left, _ := filepath.Glob(h.dir + "/state/freeze-*")
			return harness.Unless(len(left) == 0, "%q", left)
		})
		h.write("later")
		h.tool("sync", "--file-system", h.mount) // the gateway serves again
	}
	if left := harness.Query[[]api.Snapshot](s, "snap", "list", "vms/db"); len(left) > 0 {
		t.Errorf("snapshots are left: %+v", left)
	}
}

func TestScheduleFreezesTheClientsOfANode(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	h := startHookHost(t)
	s := harness.StartSite(t, "east", "--freezer", h.socket)
	s.CreateImage(frozenImage, "16MiB")
	h.attach(s.Socket, "other")
	h.write("first")
	s.Must("schedule", "create", "vms/db", "often", "--every", "5s", "--freeze")
	harness.Await(t, harness.WaitTimeout, "a snapshot is frozen", func() error { return harness.Unless(frozenSnapshots(s) != "", "none is") })
	s.Must("schedule", "remove", "vms/db", "often")
	if needsRecovery, hasFile := h.inspect(s, strings.Fields(frozenSnapshots(s))[0], "first"); needsRecovery || !hasFile {
		t.Errorf("it needs recovery: %v; it has the unsynced file: %v", needsRecovery, hasFile)
	}
	h.write("second")
}

func TestFrozenSnapshotOfAMappedImage(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	h := startHookHost(t)
	s := harness.StartSite(t, "east")
	s.CreateImage(frozenImage, "16MiB")
	g := harness.StartGateway(t, []string{s.URL()}, "--freezer", h.socket)
	devices := harness.NewDeviceHost(t)
	devices.Links = h.dir + "/mapped"
	device := devices.Attach(g, frozenImage)
	if e := s.Refused(5, "busy", "snap", "create", "vms/db@s", "--freeze"); !harness.Contains(e.Message, "has frozen the user of "+frozenImage) {
		t.Errorf("without a mount: %+v", e)
	}
	h.tool("mkfs.ext4", "-q", device)
	h.mount = devices.Mount(device, "ext4")
	h.write("first")
	s.Must("snap", "create", "vms/db@s", "--freeze")
	h.write("second")
	if needsRecovery, hasFile := h.inspect(s, "s", "first"); needsRecovery || !hasFile {
		t.Errorf("it needs recovery: %v; it has the unsynced file: %v", needsRecovery, hasFile)
	}
	devices.Must(devices.Unmount(h.mount))
}
