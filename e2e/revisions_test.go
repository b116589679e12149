package e2e_test

import (
	"testing"

	"tidemark/internal/harness/sitetest"
)

// createSchedule is a command whose entries release 0.2.0 cannot read.
func createSchedule(directory string) []string {
	return []string{"schedule", "create", directory, "leap", "--cron", "0 0 29 2 *", "--keep-last", "1"}
}

// upgrade restarts an idle node with the program under test.
func (c *cluster) upgrade(node *site) {
	c.t.Helper()
	node.terminate()
	node.binary = ""
	c.start(node)
	c.awaitWhole(clusterDirectory)
}

func TestUpgradeOfAnIdleClusterIsKnown(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	c := newCluster(t, "east")
	for _, node := range c.nodes {
		node.binary = secondRelease.program(t)
	}
	c.startWithImage()
	first := c.owner(clusterImage, c.nodes...)
	c.upgrade(first)
	second := c.owner(clusterImage, c.nodes...)
	if second == first { // it has taken the directory back
		second = c.but(first)[0]
	}
	c.upgrade(second)
	last := c.but(first)[0]
	if last == second {
		last = c.but(first)[1]
	}
	if c.owner(clusterImage, c.nodes...) != last { // release 0.2.0 knows no schedules
		refusal := first.refused(exitRefused, "busy", createSchedule(clusterDirectory)...).Message
		if !contains(refusal, "the copy east."+last.node()) || contains(refusal, "disconnect") {
			t.Errorf("with one node to go: %s", refusal)
		}
	}
	c.upgrade(last)
	first.mustUnless("the report of the last node is on its way", createSchedule(clusterDirectory)...)
}

// The former primary is gone, and cannot say again what it understands.
func TestPromotedReplicaKnowsWhatItsFormerPrimaryReads(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	for name, older := range map[string]bool{"the same release": false, "release 0.2.0": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			east, west := newSite(t, "east"), startSite(t, "west")
			if older {
				east.binary = secondRelease.program(t)
			}
			east.start()
			peers(t, "vms", east, west)
			east.createImage("vms/a/disk", "1MiB")
			west.must("mirror", "add", "vms/a")
			awaitLevel(t, east, west, "vms/a")
			east.kill()
			west.terminate()
			west.start()
			west.must("mirror", "promote", "--force", "vms/a")
			if !older {
				west.must(createSchedule("vms/a")...)
				return
			}
			if refusal := west.refused(exitRefused, "busy", createSchedule("vms/a")...).Message; !contains(refusal, "the copy east.") {
				t.Error(refusal)
			}
		})
	}
}

// The replica's site is a cluster. Its follower is killed, and leaves a record of release 0.2.0 at the primary.
func TestUpgradeOfAnIdleReplicaClusterIsKnown(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, c := startSite(t, "east"), newCluster(t, "west")
	for _, node := range c.nodes {
		node.binary = secondRelease.program(t)
	}
	c.start(c.nodes...)
	peers(t, "vms", east, c.nodes[0])
	east.createImage(clusterImage, "1MiB")
	c.nodes[0].must("mirror", "add", clusterDirectory)
	awaitLevel(t, east, c.nodes[0], clusterDirectory)
	c.keepThrice(clusterDirectory)
	for _, node := range c.nodes {
		east.refused(exitRefused, "busy", createSchedule(clusterDirectory)...)
		node.kill()
		awaitLevel(t, east, c.but(node)[0], clusterDirectory)
		node.binary = ""
		c.start(node)
		c.awaitWhole(clusterDirectory)
	}
	east.mustUnless("the report of the last node is on its way", createSchedule(clusterDirectory)...)
	awaitLevel(t, east, c.nodes[0], clusterDirectory)
}
