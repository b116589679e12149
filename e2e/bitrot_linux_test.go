package e2e_test

import (
	"os"
	"slices"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// TestBitRotWithPowerCuts is [TestBitRot] with an ext4 for each node, which keeps only what was synced.
func TestBitRotWithPowerCuts(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	need(t, "mkfs.ext4")
	if os.Geteuid() != 0 {
		sitetest.Missing(t, "only root mounts disks")
	}
	east, west := newCluster(t, "east"), newSite(t, "west")
	var machines []*machine
	for _, s := range append(slices.Clone(east.nodes), west) {
		m := &machine{site: s, t: t}
		m.format()
		machines = append(machines, m)
	}
	startRot(t, east, west).run(func(sites ...*site) {
		cutPower(slices.DeleteFunc(slices.Clone(machines), func(m *machine) bool { return !slices.Contains(sites, m.site) })...)
	})
}
