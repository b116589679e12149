//go:build long

package conditions_test

import (
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

// A primary that writes without end stops the replication, and costs no retained point.
func TestConditionOfARetentionWithoutSpace(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	const dir, disk, piece = "vms/a", "vms/a/disk", 4 << 20
	east, west := harness.StartSite(t, "east"), harness.NewSite(t, "west")
	west.OnDisk("256")
	west.Start()
	harness.Peers(t, "vms", east, west)
	east.CreateImage(disk, "128MiB")
	east.Put(disk, 0, harness.Filled(1, piece))
	west.Retain(east, dir, "7d")
	then, want := harness.ExactlyNow(), east.Digest(disk)
	o := observe(t, west)
	for n := range uint64(28) { // the disk holds that once, but not twice
		east.Put(disk, n*piece, harness.Filled(0xee, piece))
	}
	o.expect(condition.RetentionStalled, dir)
	if m := west.Mirror(dir); m.Entries == 0 {
		t.Errorf("replication has not stopped: %+v", m)
	}
	west.Must("clone", dir, "--at", then, "vms/past")
	if west.Digest("vms/past/disk") != want {
		t.Error("the retained point has changed")
	}

	o.remedy(condition.RetentionStalled, dir, looking("mirror retained", "give up older points", func() {
		west.Must("mirror", "set", dir, "--retain", "off")
		west.AwaitRetained(dir, "no point is left", func(points []api.RetainedPoint) bool { return len(points) == 0 })
	}))
	harness.AwaitLevel(t, east, west, dir)
	if west.Digest("vms/past/disk") != want {
		t.Error("the clone has gone with the vault")
	}
}
