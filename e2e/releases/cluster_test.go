//go:build medium || long

package releases_test

import (
	"tidemark/e2e/harness"
)

// upgradeNodeByNode restarts each node with the program under test, and checks that no acknowledged write is lost.
func upgradeNodeByNode(c *harness.Cluster, l *harness.Load) { replaceNodeByNode(c, l, harness.Program) }

// replaceNodeByNode is upgradeNodeByNode for any binary.
func replaceNodeByNode(c *harness.Cluster, l *harness.Load, binary string) {
	for _, node := range c.Nodes {
		owner := c.Owner(harness.ClusterImage, c.Nodes...)
		w := l.Start(owner)
		w.AwaitWrites(100)
		node.Terminate()
		if node == owner {
			w.Abandon()
			owner = c.Owner(harness.ClusterImage, c.But(node)...)
			l.GoOn(owner)
			w = l.Start(owner)
		}
		node.Binary = binary
		c.Start(node)
		w.AwaitWrites(100)
		w.End() // no write has failed at an owner that stayed
		c.AwaitWhole(harness.ClusterDirectory)
	}
	for _, node := range c.Nodes {
		l.DemandComplete(node)
	}
}
