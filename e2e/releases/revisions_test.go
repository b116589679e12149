//go:build medium || long

package releases_test

import (
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// createSchedule is a command whose entries release 0.2.0 cannot read.
func createSchedule(directory string) []string {
	return []string{"schedule", "create", directory, "leap", "--cron", "0 0 29 2 *", "--keep-last", "1"}
}

// upgrade restarts an idle node with the program under test.
func upgrade(c *harness.Cluster, node *harness.Site) {
	c.T.Helper()
	node.Terminate()
	node.Binary = ""
	c.Start(node)
	c.AwaitWhole(harness.ClusterDirectory)
}

func TestUpgradeOfAnIdleClusterIsKnown(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := harness.NewCluster(t, "east")
	for _, node := range c.Nodes {
		node.Binary = harness.SecondRelease.Program(t)
	}
	c.StartWithImage()
	first := c.Owner(harness.ClusterImage, c.Nodes...)
	upgrade(c, first)
	second := c.Owner(harness.ClusterImage, c.Nodes...)
	if second == first { // it has taken the directory back
		second = c.But(first)[0]
	}
	upgrade(c, second)
	last := c.But(first)[0]
	if last == second {
		last = c.But(first)[1]
	}
	if c.Owner(harness.ClusterImage, c.Nodes...) != last { // release 0.2.0 knows no schedules
		refusal := first.Refused(harness.ExitRefused, "busy", createSchedule(harness.ClusterDirectory)...).Message
		if !harness.Contains(refusal, "the copy east."+last.Node()) || harness.Contains(refusal, "disconnect") {
			t.Errorf("with one node to go: %s", refusal)
		}
	}
	upgrade(c, last)
	first.MustUnless("the report of the last node is on its way", createSchedule(harness.ClusterDirectory)...)
}

// The former primary is gone, and cannot say again what it understands.
func TestPromotedReplicaKnowsWhatItsFormerPrimaryReads(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	for name, older := range map[string]bool{"the same release": false, "release 0.2.0": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			east, west := harness.NewSite(t, "east"), harness.StartSite(t, "west")
			if older {
				east.Binary = harness.SecondRelease.Program(t)
			}
			east.Start()
			harness.Peers(t, "vms", east, west)
			east.CreateImage("vms/a/disk", "1MiB")
			west.Must("mirror", "add", "vms/a")
			harness.AwaitLevel(t, east, west, "vms/a")
			east.Kill()
			west.Terminate()
			west.Start()
			west.Must("mirror", "promote", "--force", "vms/a")
			if !older {
				west.Must(createSchedule("vms/a")...)
				return
			}
			if refusal := west.Refused(harness.ExitRefused, "busy", createSchedule("vms/a")...).Message; !harness.Contains(refusal, "the copy east.") {
				t.Error(refusal)
			}
		})
	}
}

// The replica's site is a cluster. Its follower is killed, and leaves a record of release 0.2.0 at the primary.
func TestUpgradeOfAnIdleReplicaClusterIsKnown(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, c := harness.StartSite(t, "east"), harness.NewCluster(t, "west")
	for _, node := range c.Nodes {
		node.Binary = harness.SecondRelease.Program(t)
	}
	c.Start(c.Nodes...)
	harness.Peers(t, "vms", east, c.Nodes[0])
	east.CreateImage(harness.ClusterImage, "1MiB")
	c.Nodes[0].Must("mirror", "add", harness.ClusterDirectory)
	harness.AwaitLevel(t, east, c.Nodes[0], harness.ClusterDirectory)
	c.KeepThrice(harness.ClusterDirectory)
	for _, node := range c.Nodes {
		east.Refused(harness.ExitRefused, "busy", createSchedule(harness.ClusterDirectory)...)
		node.Kill()
		harness.AwaitLevel(t, east, c.But(node)[0], harness.ClusterDirectory)
		node.Binary = ""
		c.Start(node)
		c.AwaitWhole(harness.ClusterDirectory)
	}
	east.MustUnless("the report of the last node is on its way", createSchedule(harness.ClusterDirectory)...)
	harness.AwaitLevel(t, east, c.Nodes[0], harness.ClusterDirectory)
}
