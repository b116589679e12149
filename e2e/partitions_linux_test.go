package e2e_test

import (
	"testing"

	"tidemark/internal/harness/sitetest"
)

// The owner's node is cut off from the other two. The gateway was connected to it, and still reaches all three.
func TestGuestLeavesAnIsolatedNode(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	runLinkCases(t, []linkCase{{nodeCuts: []string{"op", "or"}, start: 'o'}})
}

// A replica follows an owner that is then cut off from the other nodes. The replica's site still reaches all three.
func TestReplicaLeavesAnIsolatedNode(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	n := newPartition(t, 1)
	west := n.followFrom('o')
	n.cutNodes("op", "or")
	n.awaitFollowed(west, n.nodes['p'].site, n.nodes['r'].site)
}

// A replica follows through a node that then loses its link to the owner's.
func TestReplicaAvoidsABrokenLink(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	n := newPartition(t, 1)
	west := n.followFrom('p')
	n.cutNodes("op")
	n.awaitBrokenLinks()
	n.awaitFollowed(west, n.cluster.nodes...)
	for range 4 { // each command has its policy service choose a node at random
		west.refused(exitRefused, "busy", "mirror", "promote", clusterDirectory)
	}
}

// followFrom starts a site at the clients' host, whose replica of the directory follows through the given node.
func (n *partition) followFrom(letter rune) *site {
	host, west := n.hosts[0], newSite(n.t, "west", "--insecure")
	west.nats, west.within = host.address+":4222", host.inside()
	west.start()
	defer n.onlyReach(host, letter)()
	peers(n.t, "vms", n.nodes[letter].site, west)
	west.must("mirror", "add", clusterDirectory)
	awaitLevel(n.t, n.nodes[letter].site, west, clusterDirectory)
	return west
}

// awaitFollowed flushes a block at the owner, which is among some nodes, and waits until a replica has it.
func (n *partition) awaitFollowed(replica *site, among ...*site) {
	n.cluster.flushBlock(among...)
	await(n.t, waitTimeout, "the replica has the block", func() error { return unless(replica.hasBlock(clusterImage), "it does not") })
}

// The only policy service runs in a process of its own, and its NATS server is cut off.
func TestServiceLeavesAnIsolatedServer(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	n := newPartition(t, 1)
	host := n.hosts[0]
	apart := newSite(t, "east")
	apart.within = host.inside()
	undo := n.onlyReach(host, 'p')
	apart.serve("policy", "--services", "policy", "--nats-url", n.cluster.url(), "--http", "").awaitReady(t)
	undo()
	for _, node := range n.cluster.nodes {
		if node != n.nodes['p'].site {
			node.terminate()
			node.flags = append(node.flags, "--services", "journal,replayer,notifier")
			n.cluster.start(node)
		}
	}
	n.cutNodes("op", "pr")
	await(t, waitTimeout, "the majority has a policy service", func() error {
		_, err := try[any](n.nodes['r'].site, "pool", "set", "vms", "--masters", "3")
		return err
	})
}
