//go:build medium || long

package cluster_test

import (
	"regexp"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// demandBlock waits until the site is whole, and reads the block at each node, also after the loss of one.
func demandBlock(c *harness.Cluster, then *harness.Site) {
	c.T.Helper()
	c.AwaitWhole(harness.ClusterDirectory)
	for _, n := range c.Nodes {
		if !n.HasBlock(harness.ClusterImage) {
			c.T.Errorf("%s lacks the flushed block", n.Node())
		}
	}
	then.AwaitNoAttention()
	then.Kill()
	c.FlushBlock(c.But(then)...)
}

func TestOlderFolderElectsNoLeader(t *testing.T) {
	t.Parallel()
	for name, seen := range map[string]bool{"known to its host": false, "known to another node": true} {
		t.Run(name, func(t *testing.T) {
			c, restore := harness.LoseMajority(t, seen)
			n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
			if restore(); seen {
				n1.RemoveStampFile()
			}
			n3.Launch()
			n1.LaunchUntil(harness.NotVoting, 1)
			c.Start(n2)
			n1.AwaitReady(t)
			demandBlock(c, n2)
		})
	}
}

func TestEmptyDiskElectsNoLeader(t *testing.T) {
	c, _ := harness.LoseMajority(t, false)
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	n1.EmptyData(t)
	n3.Launch()
	n1.LaunchUntil("waiting for the site", 2) // the line is repeated after 15 s, which is time for several elections
	c.Start(n2)
	n1.AwaitReady(t)
	demandBlock(c, n2)
}

// Nothing shows that n1 is older, so the site continues without the block. n2 keeps it, and is repaired.
func TestUnnoticedOlderFolderIsReported(t *testing.T) {
	c, restore := harness.LoseMajority(t, false)
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	restore()
	n1.RemoveStampFile()
	c.Start(n1, n3)
	if c.Owner(harness.ClusterImage, n1, n3).HasBlock(harness.ClusterImage) {
		t.Fatal("the block was not lost")
	}
	c.Start(n2)
	export := awaitConflictImage(c, n3)
	t.Log(n3.Must("status", "--all"))
	if _, err := harness.Try[any](n3, "status", "--check"); err == nil {
		t.Error("the check passes")
	}
	if !n2.HasBlock(export) {
		t.Errorf("%s lacks the block", export)
	}
	n3.Must("image", "remove", export)
	if status := n3.Must("status", "--all"); harness.Contains(status, export) {
		t.Error(status)
	}
	n1.Kill()
	c.FlushBlock(n2, n3)
}

// Only n3 can tell n2 that n1 went back. If n2 voted, a leader would overwrite its Raft log, where alone the block may be.
func TestDivergedNodeWaitsWhileTheOlderOneIsAway(t *testing.T) {
	t.Parallel()
	for name, lostForGood := range map[string]bool{"it returns": false, "it is lost for good": true} {
		t.Run(name, func(t *testing.T) {
			c, restore := harness.LoseMajority(t, false)
			n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
			restore()
			n1.RemoveStampFile()
			c.Start(n1, n3)
			c.Owner(harness.ClusterImage, n1, n3)
			n3.AwaitSeen(n1)
			n1.Kill()
			n3.Kill() // what it knows must outlast a restart
			n3.Launch()
			n2.LaunchUntil(harness.NotVoting+": node n1 came back with an older data folder", 1)
			if lostForGood {
				n1.EmptyData(t)
			}
			c.Start(n1)
			n2.AwaitReady(t)
			n3.AwaitReady(t)
			if export := awaitConflictImage(c, n3); !n2.HasBlock(export) {
				t.Errorf("%s lacks the block", export)
			}
		})
	}
}

// awaitConflictImage waits until the site is whole, and the status at a node names a diverged store and a conflict image.
func awaitConflictImage(c *harness.Cluster, at *harness.Site) (export string) {
	c.T.Helper()
	c.AwaitWhole(harness.ClusterDirectory)
	harness.Await(c.T, harness.WaitTimeout, "status names a conflict image and the store", func() error {
		status := at.Must("status", "--all")
		export = regexp.MustCompile(harness.ClusterImage + `\.conflict-[0-9.]+`).FindString(status)
		return harness.Unless(export != "" && harness.Contains(status, "store-diverged"), "%s", status)
	})
	return export
}

func TestNodesAreRestoredTogether(t *testing.T) {
	t.Parallel()
	for name, count := range map[string]int{"all": 3, "two": 2} {
		t.Run(name, func(t *testing.T) {
			tier.Long(t)
			t.Parallel()
			c, _ := harness.ThreeMasters(t)
			stop := func() {
				c.AwaitWhole(harness.ClusterDirectory)
				for _, n := range c.Nodes {
					n.Kill()
				}
			}
			if count == len(c.Nodes) {
				c.FlushBlock(c.Nodes...)
			}
			stop()
			var restores []func()
			for _, n := range c.Nodes[:count] {
				restores = append(restores, n.BackUp(t))
			}
			c.Start(c.Nodes...)
			c.FlushBlock(c.Nodes...) // of two that are restored, only the third keeps it
			c.Nodes[2].AwaitSeen(c.Nodes[:2]...)
			stop()
			for _, restore := range restores {
				restore()
			}
			c.Start(c.Nodes...)
			demandBlock(c, c.Nodes[2])
		})
	}
}
