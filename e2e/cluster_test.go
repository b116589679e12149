package e2e_test

import (
	"bytes"
	"context"
	"os"
	"testing"

	"tidemark/internal/harness/sitetest"
)

const (
	clusterDirectory = "vms/db"
	clusterImage     = clusterDirectory + "/disk"
)

// threeMasters starts three nodes with an image that each has a master of.
func threeMasters(t *testing.T) (*cluster, *load) {
	t.Helper()
	c := newCluster(t, "east")
	return c, c.startWithImage()
}

// startWithImage starts all nodes, creates clusterImage with three masters, and returns a load for it.
func (c *cluster) startWithImage() *load {
	c.t.Helper()
	c.start(c.nodes...)
	c.nodes[0].createImage(clusterImage, "8MiB")
	c.keepThrice(clusterDirectory)
	return newLoad(c.t, 8<<20, clusterImage)
}

// TestTakeOver kills the owner under its writers. Another node goes on with all that was acknowledged, and the
// first comes back as a copy.
func TestTakeOver(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	c, l := threeMasters(t)
	first := c.owner(clusterImage, c.nodes...)
	w := l.start(first)
	w.awaitWrites(200)
	first.kill()
	w.abandon()

	second := c.owner(clusterImage, c.but(first)...)
	l.goOn(second)
	w = l.start(second)
	w.awaitWrites(200)
	w.end()

	c.start(first)
	c.awaitSynced(clusterDirectory)
	for _, node := range c.nodes {
		l.demandComplete(node)
	}
	if owner := c.owner(clusterImage, c.nodes...); owner != second {
		t.Errorf("%s has replaced %s, which lives", owner.node(), second.node())
	}
	sitetest.RequireSingleHost(t, second.jetStream().Conn())
}

// TestBelowQuorum kills both other nodes. One session goes through it all.
func TestBelowQuorum(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	c, _ := threeMasters(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*waitTimeout)
	defer cancel()
	owner := c.owner(clusterImage, c.nodes...)
	conn := owner.dial(clusterImage)
	defer hangUp(conn)
	written, read := []byte("before"), make([]byte, len("before"))
	if err := conn.WriteAt(ctx, written, 0, true); err != nil {
		t.Fatal(err)
	}
	for _, node := range c.but(owner) {
		node.kill()
	}
	if err := conn.WriteAt(ctx, written, 1<<20, false); err == nil || ctx.Err() != nil {
		t.Fatalf("a write without a quorum: %v", err)
	}
	if log, _ := os.ReadFile(owner.log); !bytes.Contains(log, []byte("no quorum")) {
		t.Error("the log does not name the reason")
	}
	if err := conn.ReadAt(ctx, read, 0); err != nil || !bytes.Equal(read, written) {
		t.Fatalf("a read without a quorum: %q, %v", read, err)
	}
	owner.refused(exitRefused, "no_quorum", "snap", "create", clusterImage+"@none")

	c.start(c.but(owner)[0])
	await(t, waitTimeout, "the session's writes go on", func() error { return conn.WriteAt(ctx, written, 2<<20, true) })
}

// TestRollingUpgrade stops and starts one node after the other under a writer.
func TestRollingUpgrade(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	c, l := threeMasters(t)
	c.upgradeNodeByNode(l)
}

// upgradeNodeByNode restarts each node with the program under test, and checks that no acknowledged write is lost.
func (c *cluster) upgradeNodeByNode(l *load) { c.replaceNodeByNode(l, tidemark) }

// replaceNodeByNode is upgradeNodeByNode for any binary.
func (c *cluster) replaceNodeByNode(l *load, binary string) {
	for _, node := range c.nodes {
		owner := c.owner(clusterImage, c.nodes...)
		w := l.start(owner)
		w.awaitWrites(100)
		node.terminate()
		if node == owner {
			w.abandon()
			owner = c.owner(clusterImage, c.but(node)...)
			l.goOn(owner)
			w = l.start(owner)
		}
		node.binary = binary
		c.start(node)
		w.awaitWrites(100)
		w.end() // no write has failed at an owner that stayed
		c.awaitWhole(clusterDirectory)
	}
	for _, node := range c.nodes {
		l.demandComplete(node)
	}
}
