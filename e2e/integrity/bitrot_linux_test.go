//go:build medium || long

package integrity_test

import (
	"os"
	"slices"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// TestBitRotWithPowerCuts is [TestBitRot] with an ext4 for each node, which keeps only what was synced.
func TestBitRotWithPowerCuts(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	harness.Need(t, "mkfs.ext4")
	if os.Geteuid() != 0 {
		tier.Missing(t, "only root mounts disks")
	}
	east, west := harness.NewCluster(t, "east"), harness.NewSite(t, "west")
	var machines []*harness.Machine
	for _, s := range append(slices.Clone(east.Nodes), west) {
		m := &harness.Machine{Site: s, T: t}
		m.Format()
		machines = append(machines, m)
	}
	startRot(t, east, west).run(func(sites ...*harness.Site) {
		harness.CutPower(slices.DeleteFunc(slices.Clone(machines), func(m *harness.Machine) bool { return !slices.Contains(sites, m.Site) })...)
	})
}
