//go:build long

package e2e_test

import (
	"testing"

	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

// A primary that writes without end stops the replication, and costs no retained point.
func TestConditionOfARetentionWithoutSpace(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	const dir, disk, piece = "vms/a", "vms/a/disk", 4 << 20
	east, west := startSite(t, "east"), newSite(t, "west")
	west.onDisk("256")
	west.start()
	peers(t, "vms", east, west)
	east.createImage(disk, "128MiB")
	east.put(disk, 0, filled(1, piece))
	west.retain(east, dir, "7d")
	then, want := exactlyNow(), east.digest(disk)
	o := observe(t, west)
	for n := range uint64(28) { // the disk holds that once, but not twice
		east.put(disk, n*piece, filled(0xee, piece))
	}
	o.expect(condition.RetentionStalled, dir)
	if m := west.mirror(dir); m.Entries == 0 {
		t.Errorf("replication has not stopped: %+v", m)
	}
	west.must("clone", dir, "--at", then, "vms/past")
	if west.digest("vms/past/disk") != want {
		t.Error("the retained point has changed")
	}

	o.remedy(condition.RetentionStalled, dir, looking("mirror retained", "give up older points", func() {
		west.must("mirror", "set", dir, "--retain", "off")
		west.awaitRetained(dir, "no point is left", func(points []api.RetainedPoint) bool { return len(points) == 0 })
	}))
	awaitLevel(t, east, west, dir)
	if west.digest("vms/past/disk") != want {
		t.Error("the clone has gone with the vault")
	}
}
