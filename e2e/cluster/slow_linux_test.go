//go:build medium || long

package cluster_test

import (
	"bytes"
	"crypto/rand"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// slowJournalBytes take four times as long over a slow link as a route may be silent.
const slowJournalBytes = 64 << 20

// slowDown limits what each machine sends, and what it receives, to 40 Mbit/s.
func slowDown(machines []*harness.Machine) {
	for _, m := range machines {
		bridge := m.Space[:len(m.Space)-1]
		for space, device := range map[string]string{m.Space: "eth0", bridge: m.Space} {
			harness.RunTool(m.T, "", "tc", "-n", space, "qdisc", "add", "dev", device, "root", "tbf", "rate", "40mbit", "burst", "64k", "latency", "50ms")
		}
	}
}

// logRoutes has the nodes log why a route is closed.
func logRoutes(c *harness.Cluster) {
	for _, node := range c.Nodes {
		node.Flags = append(node.Flags, "--log-level", "debug")
	}
}

// fillJournal creates ClusterImage with a journal that keeps its content, which cannot be compressed.
func fillJournal(c *harness.Cluster, nodes ...*harness.Site) (owner *harness.Site, content []byte) {
	nodes[0].CreateImage(harness.ClusterImage, "64MiB")
	nodes[0].Must("history", "set", harness.ClusterDirectory, "--keep", "1h")
	owner, content = c.Owner(harness.ClusterImage, nodes...), make([]byte, slowJournalBytes)
	_, _ = rand.Read(content) // it never fails
	conn := owner.Dial(harness.ClusterImage)
	defer harness.HangUp(conn)
	for at := 0; at < len(content); at += 1 << 20 {
		if err := conn.WriteAt(c.T.Context(), content[at:at+1<<20], uint64(at), true); err != nil {
			c.T.Fatal(err)
		}
	}
	return owner, content
}

// demandUnhurt gives the directory three masters, and fails the test if one has other content, or a route was cut.
func demandUnhurt(c *harness.Cluster, content []byte) {
	c.KeepThrice(harness.ClusterDirectory)
	c.AwaitWhole(harness.ClusterDirectory)
	for _, node := range c.Nodes {
		if cuts := logged(node, "Stale Connection") + logged(node, "Slow Consumer"); cuts > 0 {
			c.T.Errorf("routes of %s were cut %d times", node.Node(), cuts)
		}
		node.Contents(harness.ClusterImage, func(at uint64, p []byte) {
			if !bytes.Equal(p, content[at:][:len(p)]) {
				c.T.Errorf("%s has other content at %d", node.Node(), at)
			}
		})
	}
}

func TestReplacementOverSlowLinks(t *testing.T) {
	tier.Long(t)
	harness.Need(t, "tc")
	c, machines := harness.NewMachinesWithSpares(t, 1)
	logRoutes(c)
	c.Start(c.Nodes[:3]...)
	owner, content := fillJournal(c, c.Nodes[:3]...)
	slowDown(machines)
	c.Start(c.Nodes[3])
	dead, began := c.But(owner)[0], time.Now()
	dead.Kill()
	c.Nodes = c.But(dead)
	owner.Must("cluster", "remove", dead.Node())
	t.Logf("replaced in %s", time.Since(began))
	demandUnhurt(c, content)
}

func TestGrowthOverSlowLinks(t *testing.T) {
	tier.Long(t)
	harness.Need(t, "tc")
	c, machines := harness.NewMachines(t)
	logRoutes(c)
	old := c.Nodes[0]
	clustered := old.Flags
	old.Flags = []string{"--node", old.Node(), "--insecure"}
	c.Start(old)
	_, content := fillJournal(c, old)
	old.Terminate()
	slowDown(machines)
	old.Flags = clustered
	began := time.Now()
	c.Start(c.Nodes...)
	t.Logf("grown in %s", time.Since(began))
	demandUnhurt(c, content)
}
