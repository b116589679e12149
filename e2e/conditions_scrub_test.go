//go:build long

package e2e_test

import (
	"os"
	"path/filepath"
	"testing"

	"tidemark/internal/status/condition"
)

// A scrub is paused for much longer than the pool's interval.
func TestConditionOfAnOverdueScrub(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := startSite(t, "east")
	o := observe(t, s)
	s.createImage("vms/a/disk", "1MiB")
	s.put("vms/a/disk", 0, incompressible(64<<10))
	s.must("snap", "create", "vms/a/disk@s")
	s.must("scrub", "vms/a", "--bandwidth", "1")
	s.must("job", "pause", "vms/a")
	s.must("pool", "set", "vms", "--scrub-every", "1s")
	o.expect(condition.ScrubOverdue, "vms/a")
	o.remedy(condition.ScrubOverdue, "vms/a", looking("job info", "does not end", func() { s.must("scrub", "vms/a", "--bandwidth", "0", "--wait") }))
}

// The three copies that 0.2.0 left have three different contents of a block.
func TestConditionOfDifferingCopies(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	c, _ := storedCluster(t, secondRelease)
	for i, n := range c.nodes {
		layers, err := filepath.Glob(filepath.Join(n.data(), "replicas", "*", "layers", "1.img"))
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
	c.start(c.nodes...)
	c.awaitSynced("vms/db")
	n1 := c.nodes[0]
	n1.createImage("vms/db/other", "1MiB")
	c.owner("vms/db/other", c.nodes...).put("vms/db/other", 0, textBlock("acknowledged"))
	o := observe(t, n1, c.nodes[1].http, c.nodes[2].http)
	if r := n1.run("scrub", "vms/db", "--wait"); r.code != 1 || !contains(r.stdout, "differing at") {
		t.Fatal(r)
	}
	o.expect(condition.CopiesDiffer, "vms/db")
	o.remedy(condition.CopiesDiffer, "vms/db", pastingAfter("scrub", "remove what shows them", func() {
		n1.must("snap", "remove", "vms/db/disk0@monday")
		n1.must("image", "remove", "vms/db/disk0")
	}))
}
