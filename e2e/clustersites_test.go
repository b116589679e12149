package e2e_test

import (
	"slices"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// TestMirroredCluster has a site of three nodes on either end of a mirror, and kills its owner in both roles.
func TestMirroredCluster(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	c, l := threeMasters(t)
	west := startSite(t, "west")
	first := c.owner(clusterImage, c.nodes...)
	peers(t, "vms", first, west) // by a token of the node that dies
	west.must("mirror", "add", clusterDirectory)
	awaitLevel(t, first, west, clusterDirectory)
	first.must("mirror", "set", clusterDirectory, "--synchronous")

	w := l.start(first)
	w.awaitWrites(50)
	first.kill()
	w.abandon()
	second := c.owner(clusterImage, c.but(first)...)
	l.goOn(second)
	w = l.start(second)
	w.awaitWrites(50)
	w.end() // its flushes were answered, so west has found the new owner
	awaitLevel(t, second, west, clusterDirectory)
	l.demandComplete(west)

	c.start(first)
	c.awaitSynced(clusterDirectory)
	second.must("mirror", "demote", clusterDirectory)
	west.promote(clusterDirectory)
	awaitLevel(t, west, second, clusterDirectory)
	w = l.start(west)
	w.awaitWrites(50)
	second.kill() // it follows west for its site
	w.awaitWrites(50)
	w.end()
	c.start(second)
	awaitLevel(t, west, first, clusterDirectory)
	c.awaitSynced(clusterDirectory)
	for _, node := range c.nodes {
		l.demandComplete(node)
	}
}

// TestGrownSiteOutlivesItsFirstNode grows a site with data to three nodes, kills the first, and replaces it.
func TestGrownSiteOutlivesItsFirstNode(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	c := newCluster(t, "east")
	first := c.nodes[0]
	clustered := first.flags
	first.flags = []string{"--node", first.node()}
	first.start()
	first.createImage(clusterImage, "8MiB")
	l := newLoad(t, 8<<20, clusterImage)
	w := l.start(first)
	w.awaitWrites(100)
	w.end()
	first.terminate()

	first.flags = clustered
	c.start(c.nodes...)
	c.keepThrice(clusterDirectory)
	first.kill()
	owner := c.owner(clusterImage, c.but(first)...)
	l.demandComplete(owner)

	fourth := c.add("east", sitetest.FreeAddress(t), []string{c.nodes[1].route(), c.nodes[2].route()})
	c.start(fourth)
	fourth.mustUnless("it has not joined", "cluster", "remove", first.node())
	c.awaitSynced(clusterDirectory)
	l.demandComplete(fourth)
}

// TestTheOnlyCopyIsAwaited kills the node of a directory with one master, whose journal has been trimmed. The first
// hint must be to start that node, before any hint that gives its data up.
func TestTheOnlyCopyIsAwaited(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	c := newCluster(t, "east")
	c.start(c.nodes...)
	c.nodes[0].createImage(clusterImage, "8MiB")
	owner := c.owner(clusterImage, c.nodes...)
	l := writeUntilTrimmed(owner)
	owner.kill()
	other := c.but(owner)[0]
	await(t, waitTimeout, "status names the node that has the copy", func() error {
		r := other.run("status", "--all")
		return unless(contains(r.String(), "its copy is at node "+owner.node()+": start that"), "%s", r)
	})
	c.start(owner)
	l.demandComplete(c.owner(clusterImage, owner))
	c.keepThrice(clusterDirectory)
	for _, n := range c.nodes { // the one that could not open the directory has stopped trying
		l.demandComplete(n)
	}
}

// route is the address at which the other nodes reach a node.
func (s *site) route() string { return s.flags[slices.Index(s.flags, "--cluster-listen")+1] }
