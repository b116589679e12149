//go:build medium || long

package cluster_test

import (
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// The owner's node is cut off from the other two. The gateway was connected to it, and still reaches all three.
func TestGuestLeavesAnIsolatedNode(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	runLinkCases(t, []linkCase{{nodeCuts: []string{"op", "or"}, start: 'o'}})
}

// A replica follows an owner that is then cut off from the other nodes. The replica's site still reaches all three.
func TestReplicaLeavesAnIsolatedNode(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	n := harness.NewPartition(t, 1)
	west := followFrom(n, 'o')
	n.CutNodes("op", "or")
	awaitFollowed(n, west, n.Nodes['p'].Site, n.Nodes['r'].Site)
}

// A replica follows through a node that then loses its link to the owner's.
func TestReplicaAvoidsABrokenLink(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	n := harness.NewPartition(t, 1)
	west := followFrom(n, 'p')
	n.CutNodes("op")
	n.AwaitBrokenLinks()
	awaitFollowed(n, west, n.Cluster.Nodes...)
	for range 4 { // each command has its policy service choose a node at random
		west.Refused(harness.ExitRefused, "busy", "mirror", "promote", harness.ClusterDirectory)
	}
}

// followFrom starts a site at the clients' host, whose replica of the directory follows through the given node.
func followFrom(n *harness.Partition, letter rune) *harness.Site {
	host, west := n.Hosts[0], harness.NewSite(n.T, "west", "--insecure")
	west.NATS, west.Within = host.Address+":4222", host.Inside()
	west.Start()
	defer n.OnlyReach(host, letter)()
	harness.Peers(n.T, "vms", n.Nodes[letter].Site, west)
	west.Must("mirror", "add", harness.ClusterDirectory)
	harness.AwaitLevel(n.T, n.Nodes[letter].Site, west, harness.ClusterDirectory)
	return west
}

// awaitFollowed flushes a block at the owner, which is among some nodes, and waits until a replica has it.
func awaitFollowed(n *harness.Partition, replica *harness.Site, among ...*harness.Site) {
	n.Cluster.FlushBlock(among...)
	harness.Await(n.T, harness.WaitTimeout, "the replica has the block", func() error { return harness.Unless(replica.HasBlock(harness.ClusterImage), "it does not") })
}

// The only policy service runs in a process of its own, and its NATS server is cut off.
func TestServiceLeavesAnIsolatedServer(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	n := harness.NewPartition(t, 1)
	host := n.Hosts[0]
	apart := harness.NewSite(t, "east")
	apart.Within = host.Inside()
	undo := n.OnlyReach(host, 'p')
	apart.Serve("policy", "--services", "policy", "--nats-url", n.Cluster.URL(), "--http", "").AwaitReady(t)
	undo()
	for _, node := range n.Cluster.Nodes {
		if node != n.Nodes['p'].Site {
			node.Terminate()
			node.Flags = append(node.Flags, "--services", "journal,replayer,notifier")
			n.Cluster.Start(node)
		}
	}
	n.CutNodes("op", "pr")
	harness.Await(t, harness.WaitTimeout, "the majority has a policy service", func() error {
		_, err := harness.Try[any](n.Nodes['r'].Site, "pool", "set", "vms", "--masters", "3")
		return err
	})
}
