package harness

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
	"tidemark/internal/harness/sitetest/tier"
)

// DeviceHost is a machine's devices, with folders of its own for their state and links.
type DeviceHost struct {
	T            *testing.T
	State, Links string
	Mounts       []string
}

// NewDeviceHost skips the test without the right to make devices. At its end it removes all of them.
func NewDeviceHost(t *testing.T) *DeviceHost {
	t.Helper()
	for _, name := range []string{"/dev/fuse", "/dev/loop-control"} {
		if err := unix.Access(name, unix.W_OK); err != nil || os.Geteuid() != 0 {
			tier.Missing(t, "only root makes block devices, with FUSE and loop devices")
		}
	}
	dir := ShortDir(t)
	h := &DeviceHost{T: t, State: filepath.Join(dir, "state"), Links: filepath.Join(dir, "links")}
	t.Cleanup(func() {
		for _, d := range h.List() {
			if d.State != device.Dead {
				h.KillHelper(d.Path) // so that nothing waits for a gateway
			}
		}
		for _, folder := range h.Mounts {
			_, _ = unix.Unmount(folder, unix.MNT_DETACH), os.Remove(folder) // most are gone already
		}
		for _, d := range h.List() {
			if d.Path != "" {
				h.Unmap(d.Path)
			}
		}
	})
	return h
}

func (h *DeviceHost) Run(args ...string) Result {
	h.T.Helper()
	return RunCommand(h.T, nil, append(args, "--state", h.State, "--timeout", WaitTimeout.String())...)
}

func (h *DeviceHost) TryMap(g *Gateway, image string, flags ...string) Result {
	h.T.Helper()
	return h.Run(append([]string{"map", image, "--gateway", g.Socket, "--links", h.Links, "--driver", "fuse"}, flags...)...)
}

// Attach maps an image, and returns its device.
func (h *DeviceHost) Attach(g *Gateway, image string, flags ...string) string {
	h.T.Helper()
	r := h.TryMap(g, image, flags...)
	path, oneLine := strings.CutSuffix(r.Stdout, "\n")
	if info, err := os.Stat(path); r.Code != 0 || !oneLine || err != nil || info.Mode()&os.ModeDevice == 0 {
		h.T.Fatalf("no device (%v): %s", err, r)
	}
	return path
}

// Unmap waits while a device is busy, because the kernel ends a detached mount in the background.
func (h *DeviceHost) Unmap(name string) {
	h.T.Helper()
	var r Result
	Await(h.T, WaitTimeout, name+" is unused", func() error {
		r = h.Run("unmap", name)
		return Unless(!Contains(r.Stderr, "is in use"), "%s", r)
	})
	if r.Code != 0 {
		h.T.Fatal(r)
	}
}

func (h *DeviceHost) WantRefused(r Result, exit int, text string) {
	h.T.Helper()
	if r.Code != exit || r.Stdout != "" || !Contains(r.Stderr, text) {
		h.T.Fatalf("want exit code %d and %q: %s", exit, text, r)
	}
}

func (h *DeviceHost) List() (all []device.Device) {
	h.T.Helper()
	if r := h.Run("map", "list", "-o", "json"); r.Code != 0 || json.Unmarshal([]byte(r.Stdout), &all) != nil {
		h.T.Fatal(r)
	}
	return all
}

// AwaitDevice returns a device once it is as wanted.
func (h *DeviceHost) AwaitDevice(path, what string, ok func(device.Device) bool) (d device.Device) {
	h.T.Helper()
	Await(h.T, WaitTimeout, path+" "+what, func() error {
		all := h.List()
		i := slices.IndexFunc(all, func(d device.Device) bool { return d.Path == path && ok(d) })
		if i >= 0 {
			d = all[i]
		}
		return Unless(i >= 0, "%+v", all)
	})
	return d
}

func (h *DeviceHost) AwaitState(path string, state device.State) device.Device {
	h.T.Helper()
	return h.AwaitDevice(path, "is "+string(state), func(d device.Device) bool { return d.State == state })
}

func (h *DeviceHost) KillHelper(path string) {
	h.T.Helper()
	h.Must(unix.Kill(h.AwaitDevice(path, "has a helper", func(d device.Device) bool { return d.State != device.Dead }).PID, unix.SIGKILL))
	h.AwaitState(path, device.Dead)
}

func (h *DeviceHost) Must(err error) {
	h.T.Helper()
	if err != nil {
		h.T.Fatal(err)
	}
}

// Mount returns a new folder with a device's file system.
func (h *DeviceHost) Mount(path, kind string) string {
	h.T.Helper()
	folder := filepath.Join(filepath.Dir(h.State), fmt.Sprint("mount", len(h.Mounts)))
	h.Mounts = append(h.Mounts, folder)
	h.Must(errors.Join(os.Mkdir(folder, 0o700), unix.Mount(path, folder, kind, 0, "")))
	return folder
}

// Unmount also removes the folder, which ends the copies of the mount in the namespaces of other tests. A program
// that any test starts has copies of this process's open files until its exec, so the mount can be busy for a moment.
func (h *DeviceHost) Unmount(folder string) (err error) {
	h.T.Helper()
	Await(h.T, WaitTimeout, "nothing uses "+folder, func() error {
		err = unix.Unmount(folder, 0)
		return Unless(!errors.Is(err, unix.EBUSY), "it is busy")
	})
	return errors.Join(err, os.Remove(folder))
}

func (h *DeviceHost) AwaitProgress(l *fileload.Load, after string) {
	h.T.Helper()
	ctx, cancel := context.WithTimeout(h.T.Context(), 2*WaitTimeout)
	defer cancel()
	if err := l.Progress(ctx); err != nil {
		h.T.Fatalf("after %s: %v", after, err)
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

func (h *DeviceHost) Put(path string, block int64, letter byte) {
	h.T.Helper()
	_, err := directIO(path, block, letter)
	h.Must(err)
}

func (h *DeviceHost) Want(path string, block int64, letter byte) {
	h.T.Helper()
	if got, err := directIO(path, block, 0); err != nil || got != letter {
		h.T.Fatalf("block %d of %s has %q (%v), want %q", block, path, got, err, letter)
	}
}

// WantEIO demands that a device can be neither read nor, if it is writable, written.
func (h *DeviceHost) WantEIO(path string, writable bool) {
	h.T.Helper()
	if _, err := directIO(path, 0, 0); !errors.Is(err, unix.EIO) {
		h.T.Fatalf("a read of %s ends with %v", path, err)
	}
	if _, err := directIO(path, 0, '!'); err == nil || writable && !errors.Is(err, unix.EIO) {
		h.T.Fatalf("a write to %s ends with %v", path, err)
	}
}

func (h *DeviceHost) SizeOf(path string) int64 {
	h.T.Helper()
	file, err := os.Open(path)
	h.Must(err)
	defer file.Close()
	size, err := file.Seek(0, io.SeekEnd)
	h.Must(err)
	return size
}
