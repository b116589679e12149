//go:build medium || long

package devices_test

import (
	"errors"
	"os"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/volume"
)

func TestNewContainerNeverGetsAStaleVolume(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	v := startVolumes(t)
	h := startVolumeHost(v, "a")
	h.startPlugin(h.path("plugin.sock"))
	id := v.create("db", "size=32M")
	container := h.bind(h.must("Mount", "db", "one").Mountpoint)
	v.site.Must("image", "rename", string(id), "old")
	v.create("db", "size=32M")
	h.refuses("another image", "Mount", "db")
	_, err := h.Grow(t.Context(), id)
	v.is(fault.Busy, err)
	v.writeFile(container, "old")
	v.is("", errors.Join(volume.Unmount(container), os.Remove(container))) // with its copies in other tests

	container = h.bind(h.must("Mount", "db", "two").Mountpoint)
	if entries, err := os.ReadDir(container); err != nil || len(entries) > 0 {
		t.Fatalf("the new volume has %v: %v", entries, err)
	}
	v.writeFile(container, "new")
	_, _ = harness.TryTool(t, "", "mount", "-o", "remount,abort", h.path("volumes/db/fs")) // some kernels report the abort
	h.refuses("takes no more writes", "Mount", "db")
	v.is("", errors.Join(volume.Unmount(container), os.Remove(container))) // with its copies in other tests

	data := h.must("Mount", "db", "three").Mountpoint
	v.hasFile(data, "new")
	v.writeFile(data, "more")
	harness.RunTool(t, "", "fsfreeze", "--freeze", data)
	h.must("Unmount", "db", "three")
	if h.isAttached(id) {
		t.Error("a frozen volume stays attached")
	}
}

func TestHostGetsTheVolumeOfItsDriversSite(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	var sites []volumes
	for _, name := range []string{"east", "west"} {
		v := volumesAt(t, harness.StartSite(t, name))
		v.key.Commands = &harness.Site{}
		v.site.EnsurePool("v")
		sites = append(sites, v)
	}
	h := startVolumeHost(sites[0], "a")
	h.gateway.Terminate()
	h.gateway.Flags = []string{"--nats-url", sites[0].site.URL(), "--nats-url", sites[1].site.URL()}
	h.gateway.Start()
	for _, v := range sites {
		id := v.create("db", "size=1M")
		h.Site = v.Site
		path, err := h.Attach(t.Context(), id, false) // at west, in place of east's device
		v.is("", err)
		h.gateway.Kill()
		h.gateway.Start()
		f, err := os.OpenFile(path, os.O_WRONLY|os.O_SYNC, 0)
		v.is("", err)
		_, err = f.WriteString(v.site.URL())
		v.is("", errors.Join(err, f.Close()))
		v.has(id, 0, v.site.URL())
	}
}
