//go:build medium || long

package cluster_test

import (
	"testing"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd/nbdclient"
)

// pauseUntilFenced stops a node until the others have presumed it dead and fenced a directory of it.
func pauseUntilFenced(c *harness.Cluster, node *harness.Site) {
	c.T.Helper()
	nc := c.But(node)[0].JetStream().Conn()
	facts, err := nc.SubscribeSync("tidemark.directory.>")
	if err != nil || nc.Flush() != nil {
		c.T.Fatalf("subscribe: %v", err)
	}
	node.Pause()
	for {
		m, err := facts.NextMsg(harness.WaitTimeout)
		if err != nil {
			c.T.Fatalf("%s is not fenced: %v", node.Node(), err)
		}
		fact, _ := events.Unmarshal(m.Data) // nil is no fence
		if f, ok := fact.(*events.DirectoryFenced); ok && f.Node == node.Node() {
			return
		}
	}
}

// TestSessionsSurviveAPause has the node of a directory with one master lose its lease, twice, under writers and readers.
func TestSessionsSurviveAPause(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	const local = harness.ClusterDirectory + "/swap"
	c := harness.NewCluster(t, "east")
	c.Start(c.Nodes...)
	c.Nodes[0].CreateImage(harness.ClusterImage, "8MiB")
	c.Nodes[0].CreateImage(local, "8MiB")
	c.Nodes[0].Must("image", "feature", "enable", local, "local")
	c.Nodes[0].Must("snap", "create", harness.ClusterImage+"@empty")
	owner, l := c.Owner(harness.ClusterImage, c.Nodes...), harness.NewLoad(t, 8<<20, harness.ClusterImage, local)
	readers := []*nbdclient.Conn{owner.Dial(harness.ClusterImage), owner.Dial(harness.ClusterImage + "@empty")}
	w := l.Start(owner)
	for range 2 {
		w.AwaitWrites(20)
		opened := logged(owner, "directory is ready")
		pauseUntilFenced(c, owner)
		owner.Resume()
		harness.Await(t, harness.WaitTimeout, "the directory is opened again", func() error {
			again := logged(owner, "directory is ready") > opened
			for _, conn := range readers {
				if err := conn.ReadAt(t.Context(), make([]byte, 4096), 0); err != nil {
					t.Fatalf("a read after the pause: %v", err)
				}
			}
			return harness.Unless(again, "not yet")
		})
	}
	w.AwaitWrites(20)
	w.End()
	l.DemandComplete(owner)
	owner.Refused(harness.ExitRefused, "busy", "image", "remove", harness.ClusterImage)
	sitetest.RequireSingleHost(t, owner.JetStream().Conn())
}
