//go:build long

package conditions_test

import (
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/status/condition"
)

// A node comes back from a backup, and with another failure timeout.
func TestConditionsOfAnOlderNode(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	c := harness.NewCluster(t, "east", "--failure-timeout", "4s")
	c.StartWithImage()
	c.FlushBlock(c.Nodes...)
	n3 := c.Nodes[2]
	o := observe(t, c.Nodes[0])
	c.AwaitWhole(harness.ClusterDirectory)
	n3.Terminate()
	restore := n3.BackUp(t)
	c.Start(n3)
	n3.Terminate()
	restore()
	n3.Flags = append(n3.Flags, "--failure-timeout", "5s")
	c.Start(n3)
	o.expect(condition.OldStore, "n3")
	o.expect(condition.TimeoutsDiffer, "site")

	c.AwaitWhole(harness.ClusterDirectory)
	o.remedy(condition.OldStore, "n3", looking("cluster nodes", "delete that folder", func() { harness.RemoveAll(t, o.folderOf(condition.OldStore)) }))
	o.remedy(condition.TimeoutsDiffer, "site", byHand("the same --failure-timeout", func() {
		n3.Terminate()
		n3.Flags = append(n3.Flags, "--failure-timeout", "4s")
		c.Start(n3)
	}))
}

// The site goes on from an older data folder while the only node with a flushed block is away.
func TestConditionOfStrandedWrites(t *testing.T) {
	monitorQuickly(t)
	c, restore := harness.LoseMajority(t, false)
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	restore()
	n1.RemoveStampFile()
	c.Start(n1, n3)
	c.Owner(harness.ClusterImage, n1, n3)
	c.Start(n2)
	o := observe(t, n3)
	o.expect(condition.WritesStranded, "n2")
	o.expect(condition.WritesStranded, harness.ClusterDirectory)
	o.remedy(condition.WritesStranded, harness.ClusterDirectory, looking("image list --conflicts", "copy what you need", func() {
		advice, _ := o.adviceFor(condition.WritesStranded, harness.ClusterDirectory)
		copyImage(n2, advice[strings.LastIndex(advice, " ")+1:], n3, harness.ClusterImage+".saved")
		o.followAdvice(condition.WritesStranded, harness.ClusterDirectory, "image remove")
		o.remedy(condition.WritesStranded, "n2", byHand("delete that folder", func() { harness.RemoveAll(t, o.folderOf(condition.WritesStranded)) }))
	}))
}

// A node's NATS server can store nothing, while the others go on.
func TestConditionOfAServerThatCannotStore(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	c := harness.NewCluster(t, "east")
	for _, n := range c.Nodes {
		n.OnDisk("200")
	}
	c.StartWithImage()
	owner := c.Owner(harness.ClusterImage, c.Nodes...)
	o, full := observe(t, owner), c.But(owner)[0]
	hog := full.FillDisk()
	c.FlushBlock(c.But(full)...)
	o.expect(condition.ServerNotVoting, full.Node())
	o.remedy(condition.ServerNotVoting, full.Node(), byHand("disk", func() { harness.RemoveAll(t, hog) }))
}
