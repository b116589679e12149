//go:build medium || long

package cluster_test

import (
	"bytes"
	"context"
	"os"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// TestTakeOver kills the owner under its writers. Another node goes on with all that was acknowledged, and the
// first comes back as a copy.
func TestTakeOver(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	c, l := harness.ThreeMasters(t)
	first := c.Owner(harness.ClusterImage, c.Nodes...)
	w := l.Start(first)
	w.AwaitWrites(200)
	first.Kill()
	w.Abandon()

	second := c.Owner(harness.ClusterImage, c.But(first)...)
	l.GoOn(second)
	w = l.Start(second)
	w.AwaitWrites(200)
	w.End()

	c.Start(first)
	c.AwaitSynced(harness.ClusterDirectory)
	for _, node := range c.Nodes {
		l.DemandComplete(node)
	}
	if owner := c.Owner(harness.ClusterImage, c.Nodes...); owner != second {
		t.Errorf("%s has replaced %s, which lives", owner.Node(), second.Node())
	}
	sitetest.RequireSingleHost(t, second.JetStream().Conn())
}

// TestBelowQuorum kills both other nodes. One session goes through it all.
func TestBelowQuorum(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	c, _ := harness.ThreeMasters(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*harness.WaitTimeout)
	defer cancel()
	owner := c.Owner(harness.ClusterImage, c.Nodes...)
	conn := owner.Dial(harness.ClusterImage)
	defer harness.HangUp(conn)
	written, read := []byte("before"), make([]byte, len("before"))
	if err := conn.WriteAt(ctx, written, 0, true); err != nil {
		t.Fatal(err)
	}
	for _, node := range c.But(owner) {
		node.Kill()
	}
	if err := conn.WriteAt(ctx, written, 1<<20, false); err == nil || ctx.Err() != nil {
		t.Fatalf("a write without a quorum: %v", err)
	}
	if log, _ := os.ReadFile(owner.Log); !bytes.Contains(log, []byte("no quorum")) {
		t.Error("the log does not name the reason")
	}
	if err := conn.ReadAt(ctx, read, 0); err != nil || !bytes.Equal(read, written) {
		t.Fatalf("a read without a quorum: %q, %v", read, err)
	}
	owner.Refused(harness.ExitRefused, "no_quorum", "snap", "create", harness.ClusterImage+"@none")

	c.Start(c.But(owner)[0])
	harness.Await(t, harness.WaitTimeout, "the session's writes go on", func() error { return conn.WriteAt(ctx, written, 2<<20, true) })
}
