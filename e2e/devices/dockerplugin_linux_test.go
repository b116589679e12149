//go:build medium || long

package devices_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/base/fault"
	"tidemark/internal/device"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/volume"
)

// volumeHost is a host that mounts volumes: a gateway, `map serve`, and on request the Docker plugin.
type volumeHost struct {
	volume.Host
	v       volumes
	dir     string
	gateway *harness.Gateway
	plugin  *harness.Process
}

func startVolumeHost(v volumes, name string) *volumeHost {
	t := v.t
	t.Helper()
	if _, err := os.Stat("/dev/fuse"); err != nil || os.Geteuid() != 0 {
		tier.Missing(t, "only root with FUSE mounts volumes")
	}
	harness.Need(t, "mkfs.ext4", "mkfs.xfs")
	h := &volumeHost{v: v, dir: harness.ShortDir(t), gateway: harness.StartGateway(t, []string{v.site.URL()}, "--creds", v.key.Commands.Creds, "--name", name)}
	h.Host = volume.Host{Site: v.Site, Devices: device.Remote{Socket: h.path("devices.sock")}}
	harness.StartProcess(t, name+"-devices", h.path("devices.log"), harness.Program, "map", "serve", "--socket", h.path("devices.sock"),
		"--gateway", h.gateway.Socket, "--state", h.path("state"), "--links", h.path("links")).AwaitReady(t)
	t.Cleanup(h.release)
	return h
}

func (h *volumeHost) path(name string) string { return filepath.Join(h.dir, name) }

// release unmounts and unmaps all that the host has.
func (h *volumeHost) release() {
	select {
	case <-h.gateway.Ended: // an unmount would wait for it
		h.gateway.Start()
	default:
	}
	mounts, err := volume.ReadMounts("self")
	for _, m := range slices.Backward(mounts) {
		if strings.HasPrefix(m.Target, h.dir+"/") {
			err = errors.Join(err, syscall.Unmount(m.Target, syscall.MNT_DETACH), os.Remove(m.Target))
		}
	}
	devices, listErr := h.Devices.List(context.Background())
	if err := errors.Join(err, listErr); err != nil {
		h.v.t.Error(err)
	}
	for _, d := range devices {
		harness.Await(h.v.t, harness.WaitTimeout, "unmap "+d.Image, func() error { return h.Devices.Unmap(context.Background(), d.Image) })
	}
}

func (h *volumeHost) isAttached(id volume.ID) bool {
	h.v.t.Helper()
	_, err := h.Device(h.v.t.Context(), id)
	if fault.CodeOf(err) != fault.NotFound {
		h.v.is("", err)
	}
	return err == nil
}

// mount mounts a volume, and returns where.
func (h *volumeHost) mount(id volume.ID, o volume.MountOptions) (string, error) {
	target := h.path("mounts of volumes/" + id.Name())
	return target, h.Mount(h.v.t.Context(), id, target, o)
}

func (h *volumeHost) unmount(id volume.ID, target string) {
	h.v.t.Helper()
	h.v.is("", errors.Join(volume.Unmount(target), os.Remove(target), h.Detach(h.v.t.Context(), id)))
}

func (v volumes) writeFile(folder, text string) {
	v.t.Helper()
	f, err := os.Create(filepath.Join(folder, "file"))
	v.is("", err)
	_, err = f.WriteString(text)
	v.is("", errors.Join(err, f.Sync(), f.Close()))
}

func (v volumes) hasFile(folder, text string) {
	v.t.Helper()
	if got, err := os.ReadFile(filepath.Join(folder, "file")); err != nil || string(got) != text {
		v.t.Fatalf("the file in %s has %q, want %q: %v", folder, got, text, err)
	}
}

func (v volumes) isLargerThan(folder string, bytes uint64) {
	v.t.Helper()
	if s, err := volume.Statistics(folder); err != nil || s.Bytes.Total <= bytes || s.Bytes.Used == 0 || s.Inodes.Available == 0 {
		v.t.Fatalf("%s has %+v, want more than %d bytes: %v", folder, s, bytes, err)
	}
}

func TestVolumesAreFormattedOnlyIfProvenEmpty(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	v := startVolumes(t)
	h := startVolumeHost(v, "a")
	raw := v.create("raw", "size=32M")
	v.write(raw, 32<<20-4, "rows")
	v.awaitClosed(raw)
	_, err := h.mount(raw, volume.MountOptions{})
	if v.is(fault.Usage, err); h.isAttached(raw) {
		t.Error("a volume that cannot be mounted stays attached")
	}
	v.has(raw, 32<<20-4, "rows")
	v.awaitClosed(raw)

	// The same data are half a file system, if a format has begun.
	v.site.Must("image", "meta", "set", string(raw), "volume.format-begun", "earlier")
	_, err = v.CreateSnapshot(t.Context(), raw, "half")
	v.is(fault.NotReady, err)
	target, err := h.mount(raw, volume.MountOptions{Options: []string{"noatime"}})
	v.is("", err)
	v.writeFile(target, "rows")
	_, err = h.mount(raw, volume.MountOptions{})
	v.is("", err)
	_, err = h.mount(raw, volume.MountOptions{ReadOnly: true})
	v.is(fault.Exists, err)
	v.is(fault.Exists, h.Mount(t.Context(), v.create("other", "size=32M"), target, volume.MountOptions{}))
	v.is(fault.Busy, h.Detach(t.Context(), raw))
	h.unmount(raw, target)

	// A forced promotion can lose the record of a format's end, and keep the writes.
	v.site.Must("image", "meta", "remove", string(raw), "volume.format-ended")
	_, err = h.mount(raw, volume.MountOptions{FileSystem: volume.XFS})
	v.is(fault.Usage, err)
	_, err = h.mount(raw, volume.MountOptions{ReadOnly: true})
	v.is("", err)
	v.hasFile(target, "rows")
	if err := os.Remove(filepath.Join(target, "file")); !errors.Is(err, syscall.EROFS) {
		t.Errorf("a change of a read-only mount: %v", err)
	}

	// Raw use ends an interrupted format.
	half := v.create("half", "size=32M")
	v.site.Must("image", "meta", "set", string(half), "volume.format-begun", "earlier")
	path, err := h.Attach(t.Context(), half, false)
	v.is("", err)
	v.is("", errors.Join(os.WriteFile(path, []byte("rows"), 0), h.Detach(t.Context(), half)))
	_, err = h.mount(half, volume.MountOptions{})
	v.is(fault.Usage, err)
	_, err = h.mount(v.create("shared", "size=32M", "shared=true"), volume.MountOptions{})
	v.is(fault.Usage, err)
}

func TestFileSystemsGrowWithTheirVolumes(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	v := startVolumes(t)
	h := startVolumeHost(v, "a")
	for _, fs := range []string{volume.Ext4, volume.XFS} {
		id := v.create(fs, "size=300M", "fs="+fs)
		target, err := h.mount(id, volume.MountOptions{})
		v.is("", err)
		v.writeFile(target, fs)
		// The clone is mounted beside its source, whose UUID it has.
		larger := v.create(fs+"-larger", "size=600M", "from="+string(v.snapshot(id, "s")))
		if fs == volume.Ext4 { // as an interrupted growth leaves it
			v.site.Must("snap", "create", string(larger)+"@~volume-before-growth")
		}
		beside, err := h.mount(larger, volume.MountOptions{})
		v.is("", err)
		v.hasFile(beside, fs)
		v.isLargerThan(beside, 450<<20)
		if left := harness.Query[[]any](v.site, "snap", "list", string(larger)); len(left) > 0 {
			t.Errorf("growing has left %v", left)
		}

		_, err = v.Expand(t.Context(), id, 600<<20)
		v.is("", err)
		if _, err = h.Grow(t.Context(), id); fs == volume.Ext4 && err != nil && harness.Contains(err.Error(), "CAP_SYS_RESOURCE") {
			t.Log("a mounted ext4 cannot grow here")
			h.unmount(id, target)
			_, err = h.mount(id, volume.MountOptions{})
		}
		v.is("", err)
		v.isLargerThan(target, 450<<20)
	}
}

func TestAHandOverTakesOneVolumeOfAGroup(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	v := startVolumes(t)
	a, b := startVolumeHost(v, "a"), startVolumeHost(v, "b")
	moved, stays := v.create("moved", "group=shop", "size=32M"), v.create("stays", "group=shop", "size=32M")
	first, err := a.mount(moved, volume.MountOptions{})
	other, otherErr := a.mount(stays, volume.MountOptions{})
	v.is("", errors.Join(err, otherErr))
	v.writeFile(first, "rows")
	var held *device.HeldError
	if _, err := b.mount(moved, volume.MountOptions{}); !errors.As(err, &held) || held.Name != "a" {
		t.Fatalf("a second host: %v", err)
	}
	v.is("", v.HandOver(t.Context(), moved, held.Name))
	second, err := b.mount(moved, volume.MountOptions{})
	v.is("", errors.Join(err, v.HandOver(t.Context(), moved, held.Name)))
	v.hasFile(second, "rows")
	v.writeFile(second, "more")
	v.writeFile(other, "rows")
}

// startPlugin starts the Docker plugin. within is what runs it, if not directly.
func (h *volumeHost) startPlugin(socket string, within ...string) {
	t := h.v.t
	t.Helper()
	h.plugin = harness.StartProcess(t, "docker-plugin", h.path("plugin.log"), append(within, harness.Program, "docker-plugin", "--socket", socket, "--pool", "v",
		"--mounts", h.path("volumes"), "--devices", h.path("devices.sock"), "--nats-url", h.v.site.URL(), "--creds", h.v.key.Commands.Creds)...)
	h.plugin.AwaitReady(t)
}

// pluginReply is what the tests read of the plugin's replies.
type pluginReply struct {
	Err, Mountpoint string
	Volume          struct{ Name, Mountpoint string }
	Volumes         []struct{ Name string }
}

// ask sends the plugin a request as Docker does.
func (h *volumeHost) ask(method, name, user string, options ...string) (reply pluginReply) {
	h.v.t.Helper()
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("unix", h.path("plugin.sock"))
	}}}
	body, _ := json.Marshal(map[string]any{"Name": name, "ID": user, "Opts": optionMap(options)})
	answer, err := client.Post("http://127.0.0.1/VolumeDriver."+method, "", bytes.NewReader(body))
	h.v.is("", err)
	defer answer.Body.Close()
	h.v.is("", json.NewDecoder(answer.Body).Decode(&reply))
	return reply
}

func (h *volumeHost) must(method, name, user string, options ...string) pluginReply {
	h.v.t.Helper()
	reply := h.ask(method, name, user, options...)
	if reply.Err != "" {
		h.v.t.Fatalf("%s of %s: %s", method, name, reply.Err)
	}
	return reply
}

func (h *volumeHost) refuses(cause, method, name string, options ...string) {
	h.v.t.Helper()
	if reply := h.ask(method, name, "refused", options...); !harness.Contains(reply.Err, cause) {
		h.v.t.Errorf("%s of %s %q: %+v; want an error with %q", method, name, options, reply, cause)
	}
}

// bind mounts a folder elsewhere, as a container has it.
func (h *volumeHost) bind(folder string) (target string) {
	h.v.t.Helper()
	target = h.path("container")
	h.v.is("", errors.Join(os.MkdirAll(target, 0o700), exec.Command("mount", "--bind", folder, target).Run()))
	return target
}

// It is not parallel: other tests make mount namespaces, whose copy of its container's mount would keep the volume in use.
func TestDockerPluginKeepsAVolumeForItsUsers(t *testing.T) {
	tier.Medium(t)
	v := startVolumes(t)
	h := startVolumeHost(v, "a")
	h.startPlugin(h.path("plugin.sock"))
	name := strings.Repeat("0123456789abcdef", 5) // longer than an id has space for
	id, err := volume.NewID("v", "", name)
	v.is("", err)
	attached := func(want bool, when string) {
		t.Helper()
		if got, shown := h.isAttached(id), h.must("Get", name, "").Volume.Mountpoint; got != want || (shown != "") != want {
			t.Fatalf("%s: attached is %t, and the mount point %q", when, got, shown)
		}
	}
	h.refuses("no volume", "Get", name)
	h.refuses("no volume", "Mount", name)
	h.refuses("no option", "Create", name, "sise=1G")
	h.refuses("not for Docker", "Create", name, "group=shop")
	h.must("Create", name, "", "size=32M")
	v.create("grouped", "group=shop", "size=1M")
	if all := h.must("List", "", "").Volumes; len(all) != 1 || all[0].Name != name {
		t.Errorf("the list: %+v", all)
	}

	// `docker cp` repeats a container's id.
	data := h.must("Mount", name, "one").Mountpoint
	if entries, err := os.ReadDir(data); err != nil || len(entries) != 0 {
		t.Errorf("a new volume has %v: %v", entries, err)
	}
	v.writeFile(data, "rows")
	h.must("Mount", name, "one")
	h.must("Mount", name, "two")
	for _, user := range []string{"one", "unknown", "two"} {
		h.must("Unmount", name, user)
		attached(true, "after the Unmount of "+user)
	}
	h.must("Unmount", name, "one")
	attached(false, "without users")

	// After a restart of the plugin, the kernel says which volumes have a container.
	container := h.bind(h.must("Mount", name, "one").Mountpoint)
	h.plugin.Kill()
	h.startPlugin(h.path("plugin.sock"))
	h.must("Mount", name, "two")
	h.must("Unmount", name, "two")
	h.refuses("in use", "Remove", name)
	attached(true, "with a container from before the restart")

	// A device that has lost its volume is replaced when its container has gone.
	v.is("", v.Evict(t.Context(), id, "a"))
	awaitBroken := func() {
		harness.Await(t, harness.WaitTimeout, "the device fails", func() error {
			d, err := h.Device(t.Context(), id)
			return errors.Join(err, harness.Unless(volume.Broken(d), "%+v", d))
		})
	}
	awaitBroken()
	h.refuses("has failed", "Mount", name)
	v.is("", volume.Unmount(container))
	v.hasFile(h.must("Mount", name, "three").Mountpoint, "rows")

	// So is one whose helper has died.
	d, err := h.Device(t.Context(), id)
	v.is("", err)
	v.is("", syscall.Kill(d.PID, syscall.SIGKILL))
	awaitBroken()
	v.hasFile(h.must("Mount", name, "four").Mountpoint, "rows")

	v.site.Must("snap", "create", string(id)+"@monday")
	h.must("Create", "copy", "", "from="+name+"@monday")
	v.hasFile(h.must("Mount", "copy", "lost").Mountpoint, "rows")
	h.must("Remove", "copy", "") // although Docker has lost its user

	// The last user ends while the plugin is down.
	if code := h.plugin.Stop(t); code != 0 || !h.isAttached(id) {
		t.Fatalf("the plugin has exited with %d, or has detached the volume", code)
	}
	h.startPlugin(h.path("plugin.sock"))
	harness.Await(t, harness.WaitTimeout, "the volume is released", func() error { return harness.Unless(!h.isAttached(id), "it is attached") })
}

func TestDockerPluginStartsBeforeItsSite(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := harness.NewSite(t, "east")
	h := &volumeHost{v: volumes{t: t, site: s, key: harness.Invited{Commands: &harness.Site{}}}, dir: harness.ShortDir(t)}
	h.startPlugin(h.path("plugin.sock"))
	h.refuses("no NATS server answers", "Create", "db")
	s.Start()
	h.refuses("pool", "Create", "db")
	s.EnsurePool("v")
	h.must("Create", "db", "")
	s.Terminate()
	s.Start()
	h.must("Get", "db", "")
	// A removal that was interrupted ends when the plugin next starts.
	s.MustUnless("the directory opens", "image", "rename", "v/volumes/db/disk", "disk~deleted-1")
	h.refuses("no volume", "Get", "db")
	h.plugin.Kill()
	h.startPlugin(h.path("plugin.sock"))
	h.v.awaitDirectories()
	h.refuses("no volume", "Get", "other")
}

func TestASmallExt4GetsItsJournalWhenItGrows(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	harness.Need(t, "dumpe2fs")
	v := startVolumes(t)
	h := startVolumeHost(v, "a")
	for _, grown := range []bool{false, true} { // true: it fills its device already
		id := v.create(fmt.Sprint(grown), "size=4M")
		target, err := h.mount(id, volume.MountOptions{})
		v.is("", err)
		v.writeFile(target, "rows")
		h.unmount(id, target)
		_, err = v.Expand(t.Context(), id, 64<<20)
		v.is("", err)
		path, err := h.Attach(t.Context(), id, false)
		v.is("", err)
		if grown {
			harness.RunTool(t, h.dir, "resize2fs", "-f", path)
		}
		_, err = h.mount(id, volume.MountOptions{})
		v.is("", err)
		v.hasFile(target, "rows")
		if out := harness.RunTool(t, h.dir, "dumpe2fs", "-h", path); !harness.Contains(out, "has_journal") {
			t.Errorf("%s has no journal", id)
		}
	}
}

func TestOnlyAPrimaryProvesThatAVolumeIsMissing(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := harness.StartSite(t, "east"), harness.StartSite(t, "west")
	east.EnsurePool("v")
	west.EnsurePool("v")
	harness.Peers(t, "v", east, west)
	atEast, atWest := volumesAt(t, east), volumesAt(t, west)
	id := atEast.create("db", "group=shop", "size=1M")
	west.Must("mirror", "add", "v/groups/shop")
	harness.AwaitLevel(t, east, west, "v/groups/shop")
	for id, code := range map[volume.ID]fault.Code{id: "", id + "2": fault.NotPrimary, "v/volumes/db/disk": fault.NotFound} {
		_, err := atWest.GetOrProveMissing(t.Context(), id)
		atWest.is(code, err)
	}
	_, err := atEast.GetOrProveMissing(t.Context(), id+"2")
	atEast.is(fault.NotFound, err)
}
