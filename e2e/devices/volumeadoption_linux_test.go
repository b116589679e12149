//go:build medium || long

package devices_test

import (
	"os"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/volume"
)

// TestAnImageBecomesAVolume follows docs/guides/docker.md.
func TestAnImageBecomesAVolume(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	const id = "v/volumes/db/disk"
	v := startVolumes(t)
	h := startVolumeHost(v, "a")
	v.is("", os.MkdirAll(h.path("files/data"), 0o755))
	v.writeFile(h.path("files/data"), "rows")
	harness.RunTool(t, "", "mkfs.ext4", "-q", "-b", "4096", "-d", h.path("files"), h.path("disk.raw"), "16M")
	v.site.Must("image", "import", h.path("disk.raw"), "v/old/disk0")

	v.site.Must("snap", "create", "v/old/disk0@move")
	v.site.Must("clone", "v/old/disk0@move", id, "--wait")
	v.site.Must("image", "meta", "set", id, "volume", "{}")

	if all, err := v.List(t.Context(), "v"); err != nil || len(all) != 1 || all[0].Name != "db" {
		t.Fatalf("the volumes: %+v, %v", all, err)
	}
	target, err := h.mount(id, volume.MountOptions{})
	v.is("", err)
	v.hasFile(target+"/data", "rows")
	h.unmount(id, target)
	v.delete(id)
	v.awaitDirectories("v/old")
}
