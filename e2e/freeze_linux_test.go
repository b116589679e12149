package e2e_test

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

	"tidemark/internal/freezer"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

const frozenImage = "vms/db/my disk"

// hookHost is a `tidemark freezer` with the shipped hook for file systems, and a mounted ext4 that it can freeze.
type hookHost struct {
	t                  *testing.T
	dir, socket, mount string
	timeouts           freezer.Timeouts // of its next start
	undo               []func()
	*process
}

func startHookHost(t *testing.T) *hookHost {
	t.Helper()
	need(t, "nbdfuse", "nbdcopy", "losetup", "fsfreeze", "mkfs.ext4", "dumpe2fs", "debugfs")
	if _, err := os.Stat("/dev/fuse"); err != nil || os.Geteuid() != 0 {
		sitetest.Missing(t, "only root mounts disks, and this one needs /dev/fuse")
	}
	h := &hookHost{t: t, dir: shortDir(t), timeouts: freezer.DefaultTimeouts()}
	h.socket, h.mount = h.dir+"/socket", h.dir+"/a mount"
	h.tool("install", "-D", "-m", "755", "-t", "hooks", mustAbs(t, "../deploy/freeze.d/60-fsfreeze"))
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
	return strings.TrimSpace(runTool(h.t, h.dir, tool, args...))
}

func (h *hookHost) start() {
	h.t.Helper()
	cmd := exec.Command(tidemark, "freezer", "--socket", h.socket, "--hooks", "hooks", "--state", "state")
	cmd.Dir, cmd.Env = h.dir, append(os.Environ(), "TIDEMARK_DEVICE_LINKS="+h.dir+"/mapped", "TIDEMARK_OTHER_DEVICE_LINKS="+h.dir+"/other")
	timeouts, _ := json.Marshal(map[string]any{"Freezer": h.timeouts}) // it has only numbers
	cmd.Env = append(cmd.Env, "TEST_TIMEOUTS="+string(timeouts))
	h.process = startCommand(h.t, "freezer", h.dir+"/freezer.log", cmd)
	h.awaitReady(h.t)
}

// atEnd runs a tool at detach, or else when the test ends, whose context is over by then.
func (h *hookHost) atEnd(tool string, args ...string) {
	path, _ := toolPath(tool)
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
	startProcess(h.t, "nbdfuse", h.dir+"/nbdfuse.log", "nbdfuse", file, uri)
	h.atEnd("umount", "--lazy", file)
	await(h.t, waitTimeout, "nbdfuse serves", func() error {
		info, err := os.Stat(file)
		return errors.Join(err, unless(err != nil || info.Size() > 0, "the file is empty"))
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
	await(h.t, waitTimeout, "the file system takes a write", func() error { return unless(len(done) > 0, "it is frozen") })
	if err := <-done; err != nil {
		h.t.Fatal(err)
	}
}

// inspect reports whether a snapshot needs recovery, and whether it has a file that write has made.
func (h *hookHost) inspect(s *site, snapshot, file string) (needsRecovery, hasFile bool) {
	h.t.Helper()
	h.tool("nbdcopy", s.uri(strings.ReplaceAll(frozenImage, " ", "%20")+"@"+snapshot), snapshot+".img")
	return contains(h.tool("dumpe2fs", "-h", snapshot+".img"), "needs_recovery"),
		strings.HasSuffix(h.tool("debugfs", "-R", "cat /"+file, snapshot+".img"), "\n"+file)
}

// frozenSnapshots returns the names of the frozen snapshots of frozenImage.
func (s *site) frozenSnapshots() string {
	s.t.Helper()
	var names []string
	for _, one := range query[[]api.Snapshot](s, "snap", "list", frozenImage) {
		if one.Frozen {
			names = append(names, one.Snapshot)
		}
	}
	return strings.Join(names, " ")
}

func TestFrozenSnapshotNeedsNoRecovery(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	h := startHookHost(t)
	east, west := pair(t)
	east.createImage(frozenImage, "16MiB")
	g := startGateway(t, []string{east.url()}, "--freezer", h.socket, "--cache", "writeback")
	h.attach(g.socket, "mapped")

	east.must("snap", "create", frozenImage+"@plain")
	if needsRecovery, _ := h.inspect(east, "plain", "first"); !needsRecovery {
		t.Error("a snapshot of a mounted ext4 is clean without a freeze")
	}
	h.write("first")
	east.must("snap", "create", frozenImage+"@image", "--freeze")
	west.must("mirror", "add", "vms/db") // the first sync brings one flag, and the journal the other
	awaitLevel(t, east, west, "vms/db")
	h.write("second")
	east.must("snap", "create", "vms/db@directory", "--freeze")
	h.write("third")
	h.tool("sync", "--file-system", h.mount)
	awaitLevel(t, east, west, "vms/db")
	for snapshot, file := range map[string]string{"image": "first", "directory": "second"} {
		if needsRecovery, hasFile := h.inspect(west, snapshot, file); needsRecovery || !hasFile {
			t.Errorf("snapshot %s: it needs recovery: %v; it has the unsynced file: %v", snapshot, needsRecovery, hasFile)
		}
	}
	west.kill()
	west.start()
	awaitLevel(t, east, west, "vms/db")
	if here, there := east.frozenSnapshots(), west.frozenSnapshots(); here != "image directory" || there != here {
		t.Errorf("frozen are %q, and at the replica %q", here, there)
	}

	err := freezer.At(h.socket, h.mount+"/lost+found")(t.Context(), []string{frozenImage}, func() { t.Error("Tidemark's data is frozen") }, nil)
	if err == nil || !contains(err.Error(), "is never frozen, because it holds") {
		t.Errorf("with a data folder on the file system: %v", err)
	}
	h.tool("fsfreeze", "--freeze", h.mount)
	if e := east.refused(5, "busy", "snap", "create", "vms/db@twice", "--freeze"); !contains(e.Message, "resource busy") {
		t.Errorf("frozen by an operator: %+v", e)
	}
	h.tool("fsfreeze", "--unfreeze", h.mount) // it fails if the hook has thawed what it did not freeze
}

// A frozen file system would stay so without its mount, and keep its device, as when a container stops.
func TestFrozenFileSystemStaysMountedUntilItsThaw(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	h := startHookHost(t)
	s := startSite(t, "east")
	s.createImage(frozenImage, "16MiB")
	h.attach(s.socket, "other")
	device, thaw := h.tool("readlink", "other/"+frozenImage), make(chan struct{})
	err := freezer.At(h.socket, s.data())(t.Context(), []string{frozenImage}, func() {
		defer close(thaw)
		if said := h.tool("sh", "-c", `LC_ALL=C umount "$0" 2>&1 && mount "$1" "$0"; true`, h.mount, device); !contains(said, "busy") {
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
	sitetest.Long(t)
	t.Parallel()
	h := startHookHost(t)
	s := startSite(t, "east")
	s.createImage(frozenImage, "16MiB")
	wire := newLink(t, s.nats, 0)
	g := startGateway(t, []string{wire.URL()}, "--freezer", h.socket)
	h.attach(g.socket, "other")
	defer h.detach()
	const waiting = "#!/bin/sh\n[ $1 = thaw ] || { cd %s; touch reached; while [ -e reached ]; do sleep 0.05; done; }\n"
	h.tool("sh", "-c", `printf "$0" "$1" >hooks/90-wait; chmod 755 hooks/90-wait`, waiting, h.dir)
	proceed := func() { h.tool("rm", "reached") }

	for _, c := range []struct {
		name, text string
		happen     func() // without it, the freeze reaches its limit
	}{
		{"the freezer is killed", "its freezer has gone", func() { h.kill(); h.start() }},
		{"the freezer stops", "the freezer is stopping", func() { h.stop(t); h.start() }},
		{"the link is cut", "its connection has ended", func() {
			before := g.logged(ownerMissed)
			wire.Cut()
			g.awaitLogged(ownerMissed, before+1)
			wire.Heal()
		}},
		{"the site is killed", "", func() { s.kill(); s.start() }},
		{"an operator thaws", "does not confirm", func() { h.tool("fsfreeze", "--unfreeze", h.mount); proceed() }},
		{"the hook hangs", "has reached its limit of 4s", nil},
	} {
		if t.Log(c.name); c.happen == nil {
			h.timeouts.Hold = 4 * time.Second
			h.stop(t)
			h.start()
		}
		ended := make(chan result, 1)
		go func() { ended <- s.run("snap", "create", "vms/db@s", "--freeze", "--timeout", "30s") }()
		await(t, waitTimeout, "the file system is frozen", func() error {
			_, err := os.Stat(h.dir + "/reached")
			return unless(err == nil || c.happen == nil && len(ended) > 0, "%v", err) // on a busy machine, the limit can come first
		})
		if c.happen != nil {
			c.happen()
		}
		h.write("after")
		if r := <-ended; r.code == 0 || !contains(r.stderr, c.text) {
			t.Errorf("%s: %v", c.name, r)
		}
		h.tool("rm", "-f", "reached")
		await(t, waitTimeout, "the freezer has nothing left", func() error {
			left, _ := filepath.Glob(h.dir + "/state/freeze-*")
			return unless(len(left) == 0, "%q", left)
		})
		h.write("later")
		h.tool("sync", "--file-system", h.mount) // the gateway serves again
	}
	if left := query[[]api.Snapshot](s, "snap", "list", "vms/db"); len(left) > 0 {
		t.Errorf("snapshots are left: %+v", left)
	}
}

func TestScheduleFreezesTheClientsOfANode(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	h := startHookHost(t)
	s := startSite(t, "east", "--freezer", h.socket)
	s.createImage(frozenImage, "16MiB")
	h.attach(s.socket, "other")
	h.write("first")
	s.must("schedule", "create", "vms/db", "often", "--every", "5s", "--freeze")
	await(t, waitTimeout, "a snapshot is frozen", func() error { return unless(s.frozenSnapshots() != "", "none is") })
	s.must("schedule", "remove", "vms/db", "often")
	if needsRecovery, hasFile := h.inspect(s, strings.Fields(s.frozenSnapshots())[0], "first"); needsRecovery || !hasFile {
		t.Errorf("it needs recovery: %v; it has the unsynced file: %v", needsRecovery, hasFile)
	}
	h.write("second")
}

func TestFrozenSnapshotOfAMappedImage(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	h := startHookHost(t)
	s := startSite(t, "east")
	s.createImage(frozenImage, "16MiB")
	g := startGateway(t, []string{s.url()}, "--freezer", h.socket)
	devices := newDeviceHost(t)
	devices.links = h.dir + "/mapped"
	device := devices.attach(g, frozenImage)
	if e := s.refused(5, "busy", "snap", "create", "vms/db@s", "--freeze"); !contains(e.Message, "has frozen the user of "+frozenImage) {
		t.Errorf("without a mount: %+v", e)
	}
	h.tool("mkfs.ext4", "-q", device)
	h.mount = devices.mount(device, "ext4")
	h.write("first")
	s.must("snap", "create", "vms/db@s", "--freeze")
	h.write("second")
	if needsRecovery, hasFile := h.inspect(s, "s", "first"); needsRecovery || !hasFile {
		t.Errorf("it needs recovery: %v; it has the unsynced file: %v", needsRecovery, hasFile)
	}
	devices.must(devices.unmount(h.mount))
}
