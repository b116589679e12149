package e2e_test

import (
	"bytes"
	"context"
	"os"
	"testing"
	"time"

	"tidemark/internal/daemon/program"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd/nbdclient"
)

func TestNodeWithoutQuorumRefusesNBDClients(t *testing.T) {
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *program.Timeouts) { to.NBDHandshake = 2 * time.Second })
	node := newCluster(t, "east").nodes[0]
	node.launch()
	await(t, waitTimeout, "the node waits", func() error { return unless(node.logged("waiting for other nodes") > 0, "not yet") })
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	await(t, waitTimeout, "a client is told why", func() error { // on a busy machine the handshake can end before that
		_, err := nbdclient.Dial(ctx, "unix", node.socket, clusterImage)
		return unless(err != nil && contains(err.Error(), "still starting"), "%v", err)
	})
	node.terminate()
}

// logged counts a text in the log of the site's process.
func (s *site) logged(text string) int {
	log, _ := os.ReadFile(s.log) // none yet
	return bytes.Count(log, []byte(text))
}

// TestFailureTimeoutIsChangedNodeByNode has status warn for as long as one node differs.
func TestFailureTimeoutIsChangedNodeByNode(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	c := newCluster(t, "east", "--failure-timeout", "4s")
	last := c.nodes[2]
	last.flags = append(last.flags, "--failure-timeout", "3s")
	c.start(c.nodes...)
	await(t, waitTimeout, "status warns", func() error {
		r := c.nodes[0].run("status", "--check")
		return unless(r.code != 0 && contains(r.stdout, "4s at n1, 4s at n2, 3s at n3"), "%s", r)
	})
	last.terminate()
	last.flags = append(last.flags, "--failure-timeout", "4s")
	c.start(last)
	await(t, waitTimeout, "status is content", func() error {
		r := c.nodes[0].run("status", "--check")
		return unless(r.code == 0, "%s", r)
	})
}
