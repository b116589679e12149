//go:build medium || long

package cluster_test

import (
	"bytes"
	"context"
	"os"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/daemon/program"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd/nbdclient"
)

func TestNodeWithoutQuorumRefusesNBDClients(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *program.Timeouts) { to.NBDHandshake = 2 * time.Second })
	node := harness.NewCluster(t, "east").Nodes[0]
	node.Launch()
	harness.Await(t, harness.WaitTimeout, "the node waits", func() error { return harness.Unless(logged(node, "waiting for other nodes") > 0, "not yet") })
	ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
	defer cancel()
	harness.Await(t, harness.WaitTimeout, "a client is told why", func() error { // on a busy machine the handshake can end before that
		_, err := nbdclient.Dial(ctx, "unix", node.Socket, harness.ClusterImage)
		return harness.Unless(err != nil && harness.Contains(err.Error(), "still starting"), "%v", err)
	})
	node.Terminate()
}

// logged counts a text in the log of the site's process.
func logged(s *harness.Site, text string) int {
	log, _ := os.ReadFile(s.Log) // none yet
	return bytes.Count(log, []byte(text))
}

// TestFailureTimeoutIsChangedNodeByNode has status warn for as long as one node differs.
func TestFailureTimeoutIsChangedNodeByNode(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	c := harness.NewCluster(t, "east", "--failure-timeout", "4s")
	last := c.Nodes[2]
	last.Flags = append(last.Flags, "--failure-timeout", "3s")
	c.Start(c.Nodes...)
	harness.Await(t, harness.WaitTimeout, "status warns", func() error {
		r := c.Nodes[0].Run("status", "--check")
		return harness.Unless(r.Code != 0 && harness.Contains(r.Stdout, "4s at n1, 4s at n2, 3s at n3"), "%s", r)
	})
	last.Terminate()
	last.Flags = append(last.Flags, "--failure-timeout", "4s")
	c.Start(last)
	harness.Await(t, harness.WaitTimeout, "status is content", func() error {
		r := c.Nodes[0].Run("status", "--check")
		return harness.Unless(r.Code == 0, "%s", r)
	})
}
