package e2e_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"tidemark/internal/device"
	"tidemark/internal/harness/fileload"
	"tidemark/internal/harness/sitetest"
)

// deviceHost is a machine's devices, with folders of its own for their state and links.
type deviceHost struct {
	t            *testing.T
	state, links string
	mounts       []string
}

// newDeviceHost skips the test without the right to make devices. At its end it removes all of them.
func newDeviceHost(t *testing.T) *deviceHost {
	t.Helper()
	for _, name := range []string{"/dev/fuse", "/dev/loop-control"} {
		if err := unix.Access(name, unix.W_OK); err != nil || os.Geteuid() != 0 {
			sitetest.Missing(t, "only root makes block devices, with FUSE and loop devices")
		}
	}
	dir := shortDir(t)
	h := &deviceHost{t: t, state: filepath.Join(dir, "state"), links: filepath.Join(dir, "links")}
	t.Cleanup(func() {
		for _, d := range h.list() {
			if d.State != device.Dead {
				h.killHelper(d.Path) // so that nothing waits for a gateway
			}
		}
		for _, folder := range h.mounts {
			_, _ = unix.Unmount(folder, unix.MNT_DETACH), os.Remove(folder) // most are gone already
		}
		for _, d := range h.list() {
			if d.Path != "" {
				h.unmap(d.Path)
			}
		}
	})
	return h
}

func (h *deviceHost) run(args ...string) result {
	h.t.Helper()
	return runCommand(h.t, nil, append(args, "--state", h.state, "--timeout", waitTimeout.String())...)
}

func (h *deviceHost) tryMap(g *gateway, image string, flags ...string) result {
	h.t.Helper()
	return h.run(append([]string{"map", image, "--gateway", g.socket, "--links", h.links, "--driver", "fuse"}, flags...)...)
}

// attach maps an image, and returns its device.
func (h *deviceHost) attach(g *gateway, image string, flags ...string) string {
	h.t.Helper()
	r := h.tryMap(g, image, flags...)
	path, oneLine := strings.CutSuffix(r.stdout, "\n")
	if info, err := os.Stat(path); r.code != 0 || !oneLine || err != nil || info.Mode()&os.ModeDevice == 0 {
		h.t.Fatalf("no device (%v): %s", err, r)
	}
	return path
}

// unmap waits while a device is busy, because the kernel ends a detached mount in the background.
func (h *deviceHost) unmap(name string) {
	h.t.Helper()
	var r result
	await(h.t, waitTimeout, name+" is unused", func() error {
		r = h.run("unmap", name)
		return unless(!contains(r.stderr, "is in use"), "%s", r)
	})
	if r.code != 0 {
		h.t.Fatal(r)
	}
}

func (h *deviceHost) wantRefused(r result, exit int, text string) {
	h.t.Helper()
	if r.code != exit || r.stdout != "" || !contains(r.stderr, text) {
		h.t.Fatalf("want exit code %d and %q: %s", exit, text, r)
	}
}

func (h *deviceHost) list() (all []device.Device) {
	h.t.Helper()
	if r := h.run("map", "list", "-o", "json"); r.code != 0 || json.Unmarshal([]byte(r.stdout), &all) != nil {
		h.t.Fatal(r)
	}
	return all
}

// awaitDevice returns a device once it is as wanted.
func (h *deviceHost) awaitDevice(path, what string, ok func(device.Device) bool) (d device.Device) {
	h.t.Helper()
	await(h.t, waitTimeout, path+" "+what, func() error {
		all := h.list()
		i := slices.IndexFunc(all, func(d device.Device) bool { return d.Path == path && ok(d) })
		if i >= 0 {
			d = all[i]
		}
		return unless(i >= 0, "%+v", all)
	})
	return d
}

func (h *deviceHost) awaitState(path string, state device.State) device.Device {
	h.t.Helper()
	return h.awaitDevice(path, "is "+string(state), func(d device.Device) bool { return d.State == state })
}

func (h *deviceHost) killHelper(path string) {
	h.t.Helper()
	h.must(unix.Kill(h.awaitDevice(path, "has a helper", func(d device.Device) bool { return d.State != device.Dead }).PID, unix.SIGKILL))
	h.awaitState(path, device.Dead)
}

func (h *deviceHost) must(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

// mount returns a new folder with a device's file system.
func (h *deviceHost) mount(path, kind string) string {
	h.t.Helper()
	folder := filepath.Join(filepath.Dir(h.state), fmt.Sprint("mount", len(h.mounts)))
	h.mounts = append(h.mounts, folder)
	h.must(errors.Join(os.Mkdir(folder, 0o700), unix.Mount(path, folder, kind, 0, "")))
	return folder
}

// unmount also removes the folder, which ends the copies of the mount in the namespaces of other tests. A program
// that any test starts has copies of this process's open files until its exec, so the mount can be busy for a moment.
func (h *deviceHost) unmount(folder string) (err error) {
	h.t.Helper()
	await(h.t, waitTimeout, "nothing uses "+folder, func() error {
		err = unix.Unmount(folder, 0)
		return unless(!errors.Is(err, unix.EBUSY), "it is busy")
	})
	return errors.Join(err, os.Remove(folder))
}

func (h *deviceHost) awaitProgress(l *fileload.Load, after string) {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.t.Context(), 2*waitTimeout)
	defer cancel()
	if err := l.Progress(ctx); err != nil {
		h.t.Fatalf("after %s: %v", after, err)
	}
}

// directIO reads or writes one block of a device, past its cache. A write fills it with a letter, and is flushed.
func directIO(path string, block int64, write byte) (read byte, _ error) {
	access := os.O_RDONLY
	if write != 0 {
		access = os.O_RDWR
	}
	file, err := os.OpenFile(path, access|unix.O_DIRECT, 0)
	if err != nil {
		return 0, err
	}
	defer file.Close()
	p, err := unix.Mmap(-1, 0, 4096, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return 0, err
	}
	defer unix.Munmap(p)
	if write == 0 {
		_, err = file.ReadAt(p, block*4096)
		return p[0], err
	}
	for i := range p {
		p[i] = write
	}
	_, err = file.WriteAt(p, block*4096)
	return write, errors.Join(err, file.Sync())
}

func (h *deviceHost) put(path string, block int64, letter byte) {
	h.t.Helper()
	_, err := directIO(path, block, letter)
	h.must(err)
}

func (h *deviceHost) want(path string, block int64, letter byte) {
	h.t.Helper()
	if got, err := directIO(path, block, 0); err != nil || got != letter {
		h.t.Fatalf("block %d of %s has %q (%v), want %q", block, path, got, err, letter)
	}
}

// wantEIO demands that a device can be neither read nor, if it is writable, written.
func (h *deviceHost) wantEIO(path string, writable bool) {
	h.t.Helper()
	if _, err := directIO(path, 0, 0); !errors.Is(err, unix.EIO) {
		h.t.Fatalf("a read of %s ends with %v", path, err)
	}
	if _, err := directIO(path, 0, '!'); err == nil || writable && !errors.Is(err, unix.EIO) {
		h.t.Fatalf("a write to %s ends with %v", path, err)
	}
}

func (h *deviceHost) sizeOf(path string) int64 {
	h.t.Helper()
	file, err := os.Open(path)
	h.must(err)
	defer file.Close()
	size, err := file.Seek(0, io.SeekEnd)
	h.must(err)
	return size
}
