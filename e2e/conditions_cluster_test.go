//go:build long

package e2e_test

import (
	"strings"
	"testing"

	"tidemark/internal/status/condition"
)

// A node comes back from a backup, and with another failure timeout.
func TestConditionsOfAnOlderNode(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	c := newCluster(t, "east", "--failure-timeout", "4s")
	c.startWithImage()
	c.flushBlock(c.nodes...)
	n3 := c.nodes[2]
	o := observe(t, c.nodes[0])
	c.awaitWhole(clusterDirectory)
	n3.terminate()
	restore := n3.backUp(t)
	c.start(n3)
	n3.terminate()
	restore()
	n3.flags = append(n3.flags, "--failure-timeout", "5s")
	c.start(n3)
	o.expect(condition.OldStore, "n3")
	o.expect(condition.TimeoutsDiffer, "site")

	c.awaitWhole(clusterDirectory)
	o.remedy(condition.OldStore, "n3", looking("cluster nodes", "delete that folder", func() { removeAll(t, o.folderOf(condition.OldStore)) }))
	o.remedy(condition.TimeoutsDiffer, "site", byHand("the same --failure-timeout", func() {
		n3.terminate()
		n3.flags = append(n3.flags, "--failure-timeout", "4s")
		c.start(n3)
	}))
}

// The site goes on from an older data folder while the only node with a flushed block is away.
func TestConditionOfStrandedWrites(t *testing.T) {
	monitorQuickly(t)
	c, restore := loseMajority(t, false)
	n1, n2, n3 := c.nodes[0], c.nodes[1], c.nodes[2]
	restore()
	n1.removeStampFile()
	c.start(n1, n3)
	c.owner(clusterImage, n1, n3)
	c.start(n2)
	o := observe(t, n3)
	o.expect(condition.WritesStranded, "n2")
	o.expect(condition.WritesStranded, clusterDirectory)
	o.remedy(condition.WritesStranded, clusterDirectory, looking("image list --conflicts", "copy what you need", func() {
		advice, _ := o.adviceFor(condition.WritesStranded, clusterDirectory)
		n2.copyImage(advice[strings.LastIndex(advice, " ")+1:], n3, clusterImage+".saved")
		o.followAdvice(condition.WritesStranded, clusterDirectory, "image remove")
		o.remedy(condition.WritesStranded, "n2", byHand("delete that folder", func() { removeAll(t, o.folderOf(condition.WritesStranded)) }))
	}))
}

// A node's NATS server can store nothing, while the others go on.
func TestConditionOfAServerThatCannotStore(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	c := newCluster(t, "east")
	for _, n := range c.nodes {
		n.onDisk("200")
	}
	c.startWithImage()
	owner := c.owner(clusterImage, c.nodes...)
	o, full := observe(t, owner), c.but(owner)[0]
	hog := full.fillDisk()
	c.flushBlock(c.but(full)...)
	o.expect(condition.ServerNotVoting, full.node())
	o.remedy(condition.ServerNotVoting, full.node(), byHand("disk", func() { removeAll(t, hog) }))
}
