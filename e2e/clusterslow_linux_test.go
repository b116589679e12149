package e2e_test

import (
	"bytes"
	"crypto/rand"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
)

// slowJournalBytes take four times as long over a slow link as a route may be silent.
const slowJournalBytes = 64 << 20

// slowDown limits what each machine sends, and what it receives, to 40 Mbit/s.
func slowDown(machines []*machine) {
	for _, m := range machines {
		bridge := m.space[:len(m.space)-1]
		for space, device := range map[string]string{m.space: "eth0", bridge: m.space} {
			runTool(m.t, "", "tc", "-n", space, "qdisc", "add", "dev", device, "root", "tbf", "rate", "40mbit", "burst", "64k", "latency", "50ms")
		}
	}
}

// logRoutes has the nodes log why a route is closed.
func (c *cluster) logRoutes() {
	for _, node := range c.nodes {
		node.flags = append(node.flags, "--log-level", "debug")
	}
}

// fillJournal creates clusterImage with a journal that keeps its content, which cannot be compressed.
func (c *cluster) fillJournal(nodes ...*site) (owner *site, content []byte) {
	nodes[0].createImage(clusterImage, "64MiB")
	nodes[0].must("history", "set", clusterDirectory, "--keep", "1h")
	owner, content = c.owner(clusterImage, nodes...), make([]byte, slowJournalBytes)
	_, _ = rand.Read(content) // it never fails
	conn := owner.dial(clusterImage)
	defer hangUp(conn)
	for at := 0; at < len(content); at += 1 << 20 {
		if err := conn.WriteAt(c.t.Context(), content[at:at+1<<20], uint64(at), true); err != nil {
			c.t.Fatal(err)
		}
	}
	return owner, content
}

// demandUnhurt gives the directory three masters, and fails the test if one has other content, or a route was cut.
func (c *cluster) demandUnhurt(content []byte) {
	c.keepThrice(clusterDirectory)
	c.awaitWhole(clusterDirectory)
	for _, node := range c.nodes {
		if cuts := node.logged("Stale Connection") + node.logged("Slow Consumer"); cuts > 0 {
			c.t.Errorf("routes of %s were cut %d times", node.node(), cuts)
		}
		node.contents(clusterImage, func(at uint64, p []byte) {
			if !bytes.Equal(p, content[at:][:len(p)]) {
				c.t.Errorf("%s has other content at %d", node.node(), at)
			}
		})
	}
}

func TestReplacementOverSlowLinks(t *testing.T) {
	sitetest.Long(t)
	need(t, "tc")
	c, machines := newMachinesWithSpares(t, 1)
	c.logRoutes()
	c.start(c.nodes[:3]...)
	owner, content := c.fillJournal(c.nodes[:3]...)
	slowDown(machines)
	c.start(c.nodes[3])
	dead, began := c.but(owner)[0], time.Now()
	dead.kill()
	c.nodes = c.but(dead)
	owner.must("cluster", "remove", dead.node())
	t.Logf("replaced in %s", time.Since(began))
	c.demandUnhurt(content)
}

func TestGrowthOverSlowLinks(t *testing.T) {
	sitetest.Long(t)
	need(t, "tc")
	c, machines := newMachines(t)
	c.logRoutes()
	old := c.nodes[0]
	clustered := old.flags
	old.flags = []string{"--node", old.node(), "--insecure"}
	c.start(old)
	_, content := c.fillJournal(old)
	old.terminate()
	slowDown(machines)
	old.flags = clustered
	began := time.Now()
	c.start(c.nodes...)
	t.Logf("grown in %s", time.Since(began))
	c.demandUnhurt(content)
}
