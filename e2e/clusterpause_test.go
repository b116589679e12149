package e2e_test

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd/nbdclient"
)

// pauseUntilFenced stops a node until the others have presumed it dead and fenced a directory of it.
func (c *cluster) pauseUntilFenced(node *site) {
	c.t.Helper()
	nc := c.but(node)[0].jetStream().Conn()
	facts, err := nc.SubscribeSync("tidemark.directory.>")
	if err != nil || nc.Flush() != nil {
		c.t.Fatalf("subscribe: %v", err)
	}
	node.pause()
	for {
		m, err := facts.NextMsg(waitTimeout)
		if err != nil {
			c.t.Fatalf("%s is not fenced: %v", node.node(), err)
		}
		fact, _ := events.Unmarshal(m.Data) // nil is no fence
		if f, ok := fact.(*events.DirectoryFenced); ok && f.Node == node.node() {
			return
		}
	}
}

// TestSessionsSurviveAPause has the node of a directory with one master lose its lease, twice, under writers and readers.
func TestSessionsSurviveAPause(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	const local = clusterDirectory + "/swap"
	c := newCluster(t, "east")
	c.start(c.nodes...)
	c.nodes[0].createImage(clusterImage, "8MiB")
	c.nodes[0].createImage(local, "8MiB")
	c.nodes[0].must("image", "feature", "enable", local, "local")
	c.nodes[0].must("snap", "create", clusterImage+"@empty")
	owner, l := c.owner(clusterImage, c.nodes...), newLoad(t, 8<<20, clusterImage, local)
	readers := []*nbdclient.Conn{owner.dial(clusterImage), owner.dial(clusterImage + "@empty")}
	w := l.start(owner)
	for range 2 {
		w.awaitWrites(20)
		opened := owner.logged("directory is ready")
		c.pauseUntilFenced(owner)
		owner.resume()
		await(t, waitTimeout, "the directory is opened again", func() error {
			again := owner.logged("directory is ready") > opened
			for _, conn := range readers {
				if err := conn.ReadAt(t.Context(), make([]byte, 4096), 0); err != nil {
					t.Fatalf("a read after the pause: %v", err)
				}
			}
			return unless(again, "not yet")
		})
	}
	w.awaitWrites(20)
	w.end()
	l.demandComplete(owner)
	owner.refused(exitRefused, "busy", "image", "remove", clusterImage)
	sitetest.RequireSingleHost(t, owner.jetStream().Conn())
}
