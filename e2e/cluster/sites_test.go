//go:build medium || long

package cluster_test

import (
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// TestGrownSiteOutlivesItsFirstNode grows a site with data to three nodes, kills the first, and replaces it.
func TestGrownSiteOutlivesItsFirstNode(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := harness.NewCluster(t, "east")
	first := c.Nodes[0]
	clustered := first.Flags
	first.Flags = []string{"--node", first.Node()}
	first.Start()
	first.CreateImage(harness.ClusterImage, "8MiB")
	l := harness.NewLoad(t, 8<<20, harness.ClusterImage)
	w := l.Start(first)
	w.AwaitWrites(100)
	w.End()
	first.Terminate()

	first.Flags = clustered
	c.Start(c.Nodes...)
	c.KeepThrice(harness.ClusterDirectory)
	first.Kill()
	owner := c.Owner(harness.ClusterImage, c.But(first)...)
	l.DemandComplete(owner)

	fourth := c.Add("east", sitetest.FreeAddress(t), []string{c.Nodes[1].Route(), c.Nodes[2].Route()})
	c.Start(fourth)
	fourth.MustUnless("it has not joined", "cluster", "remove", first.Node())
	c.AwaitSynced(harness.ClusterDirectory)
	l.DemandComplete(fourth)
}
