//go:build medium || long

package devices_test

import (
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/volumeimage"
	"tidemark/internal/volume"
)

// makeOld gives a volume the metadata of release 0.3.0.
func (v volumes) makeOld(id volume.ID) {
	v.t.Helper()
	v.site.Must("image", "meta", "remove", string(id), volumeimage.KeyOwnsDirectory)
}

func TestAReplacementDoesNotOwnTheHistoryOfARemovedImage(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	v := startVolumes(t, harness.NewVault(t).Flag())
	v.site.Must(harness.InVault("init")...)
	source := v.snapshot(v.create("source", "size=1M"), "move")
	for _, name := range []string{"adopted", "restored", "restored-old"} {
		dir, id := "v/volumes/"+name, v.create(name, "size=1M", "history=1h")
		if name == "restored-old" {
			v.makeOld(id)
		}
		backup := v.site.BackUpToVault(dir)
		v.write(id, 0, "rows")
		before := v.status(dir).Position.Position.String()
		v.awaitClosed(id)
		v.site.Must("image", "remove", string(id))
		if name == "adopted" {
			v.site.Must("clone", string(source), string(id), "--wait")
			v.site.Must("image", "meta", "set", string(id), "volume", "{}")
		} else {
			v.site.Must(harness.InVault("restore", backup.ID, dir, "--wait")...)
		}
		v.delete(id)
		if r := v.site.Run("restore", dir, "--at", before); r.Code != 0 {
			t.Errorf("the history of %s is lost: %+v", dir, r)
			continue
		}
		v.has(id, 0, "rows")
	}
}

func TestOldVolumesTakeTheirHistoryAlong(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	v := startVolumes(t)
	data, log := v.create("data", "group=shop", "size=1M", "history=1h", "schedule=52w"), v.create("log", "group=shop", "size=1M")
	v.makeOld(data)
	v.makeOld(log)
	v.delete(data)
	v.delete(log)
	v.awaitDirectories()
}
