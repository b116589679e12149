package cluster_test

import (
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
)

// TestMirroredCluster has a site of three nodes on either end of a mirror, and kills its owner in both roles.
func TestMirroredCluster(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	c, l := harness.ThreeMasters(t)
	west := harness.StartSite(t, "west")
	first := c.Owner(harness.ClusterImage, c.Nodes...)
	harness.Peers(t, "vms", first, west) // by a token of the node that dies
	west.Must("mirror", "add", harness.ClusterDirectory)
	harness.AwaitLevel(t, first, west, harness.ClusterDirectory)
	first.Must("mirror", "set", harness.ClusterDirectory, "--synchronous")

	w := l.Start(first)
	w.AwaitWrites(50)
	first.Kill()
	w.Abandon()
	second := c.Owner(harness.ClusterImage, c.But(first)...)
	l.GoOn(second)
	w = l.Start(second)
	w.AwaitWrites(50)
	w.End() // its flushes were answered, so west has found the new owner
	harness.AwaitLevel(t, second, west, harness.ClusterDirectory)
	l.DemandComplete(west)

	c.Start(first)
	c.AwaitSynced(harness.ClusterDirectory)
	second.Must("mirror", "demote", harness.ClusterDirectory)
	west.Promote(harness.ClusterDirectory)
	harness.AwaitLevel(t, west, second, harness.ClusterDirectory)
	w = l.Start(west)
	w.AwaitWrites(50)
	second.Kill() // it follows west for its site
	w.AwaitWrites(50)
	w.End()
	c.Start(second)
	harness.AwaitLevel(t, west, first, harness.ClusterDirectory)
	c.AwaitSynced(harness.ClusterDirectory)
	for _, node := range c.Nodes {
		l.DemandComplete(node)
	}
}

// TestGrownSiteOutlivesItsFirstNode grows a site with data to three nodes, kills the first, and replaces it.
func TestGrownSiteOutlivesItsFirstNode(t *testing.T) {
	sitetest.Long(t)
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

// TestTheOnlyCopyIsAwaited kills the node of a directory with one master, whose journal has been trimmed. The first
// hint must be to start that node, before any hint that gives its data up.
func TestTheOnlyCopyIsAwaited(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	c := harness.NewCluster(t, "east")
	c.Start(c.Nodes...)
	c.Nodes[0].CreateImage(harness.ClusterImage, "8MiB")
	owner := c.Owner(harness.ClusterImage, c.Nodes...)
	l := writeUntilTrimmed(owner)
	owner.Kill()
	other := c.But(owner)[0]
	harness.Await(t, harness.WaitTimeout, "status names the node that has the copy", func() error {
		r := other.Run("status", "--all")
		return harness.Unless(harness.Contains(r.String(), "its copy is at node "+owner.Node()+": start that"), "%s", r)
	})
	c.Start(owner)
	l.DemandComplete(c.Owner(harness.ClusterImage, owner))
	c.KeepThrice(harness.ClusterDirectory)
	for _, n := range c.Nodes { // the one that could not open the directory has stopped trying
		l.DemandComplete(n)
	}
}
