//go:build long

package conditions_test

import (
	"os"
	"path/filepath"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/status/condition"
)

// A scrub is paused for much longer than the pool's interval.
func TestConditionOfAnOverdueScrub(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := harness.StartSite(t, "east")
	o := observe(t, s)
	s.CreateImage("vms/a/disk", "1MiB")
	s.Put("vms/a/disk", 0, harness.Incompressible(64<<10))
	s.Must("snap", "create", "vms/a/disk@s")
	s.Must("scrub", "vms/a", "--bandwidth", "1")
	s.Must("job", "pause", "vms/a")
	s.Must("pool", "set", "vms", "--scrub-every", "1s")
	o.expect(condition.ScrubOverdue, "vms/a")
	o.remedy(condition.ScrubOverdue, "vms/a", looking("job info", "does not end", func() { s.Must("scrub", "vms/a", "--bandwidth", "0", "--wait") }))
}

// The three copies that 0.2.0 left have three different contents of a block.
func TestConditionOfDifferingCopies(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	c, _ := harness.StoredCluster(t, harness.SecondRelease)
	for i, n := range c.Nodes {
		layers, err := filepath.Glob(filepath.Join(n.Data(), "replicas", "*", "layers", "1.img"))
		if err != nil || len(layers) != 1 {
			t.Fatal(layers, err)
		}
		data, err := os.ReadFile(layers[0])
		if err != nil {
			t.Fatal(err)
		}
		data[100] += byte(i)
		if err := os.WriteFile(layers[0], data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	c.Start(c.Nodes...)
	c.AwaitSynced("vms/db")
	n1 := c.Nodes[0]
	n1.CreateImage("vms/db/other", "1MiB")
	c.Owner("vms/db/other", c.Nodes...).Put("vms/db/other", 0, harness.TextBlock("acknowledged"))
	o := observe(t, n1, c.Nodes[1].HTTP, c.Nodes[2].HTTP)
	if r := n1.Run("scrub", "vms/db", "--wait"); r.Code != 1 || !harness.Contains(r.Stdout, "differing at") {
		t.Fatal(r)
	}
	o.expect(condition.CopiesDiffer, "vms/db")
	o.remedy(condition.CopiesDiffer, "vms/db", pastingAfter("scrub", "remove what shows them", func() {
		n1.Must("snap", "remove", "vms/db/disk0@monday")
		n1.Must("image", "remove", "vms/db/disk0")
	}))
}
