//go:build medium || long

package releases_test

import (
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// The tests TestUpgradeOf... begin with the previous release everywhere, and replace one process at a time under writers whose
// acknowledged writes must all be found afterwards.

// previousSite starts a site of the previous release.
func previousSite(t *testing.T, name string) *harness.Site {
	s := harness.NewSite(t, name)
	s.Binary = harness.PreviousProgram(t)
	s.Start()
	return s
}

// guestAt creates an image, and returns a gateway that serves it and a load for it.
func guestAt(t *testing.T, s *harness.Site, binary string, flags ...string) (*harness.Gateway, *harness.Load) {
	s.CreateImage(harness.GuestImage, "8MiB")
	g := harness.NewGateway(t, []string{s.URL()}, flags...)
	g.Binary = binary
	g.Start()
	l := harness.NewLoad(t, 8<<20, harness.GuestImage)
	l.Pace = harness.GuestPace
	return g, l
}

func upgrade(s *harness.Site) {
	s.Terminate()
	s.Binary = harness.Program
	s.Start()
}

// The guest keeps its session throughout, and the replica follows at each stage without a resync.
func TestUpgradeOfTwoSites(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	for name, order := range map[string][2]int{"primary first": {0, 1}, "replica first": {1, 0}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			east, west := previousSite(t, "east"), previousSite(t, "west")
			harness.Peers(t, "vms", east, west)
			g, l := guestAt(t, east, harness.PreviousProgram(t))
			west.Must("mirror", "add", harness.GuestDirectory)
			harness.AwaitLevel(t, east, west, harness.GuestDirectory)

			w := l.Start(g.Exports())
			w.AwaitWrites(200)
			for _, i := range order {
				upgrade([]*harness.Site{east, west}[i])
				w.AwaitWrites(200)
				awaitFollowing(t, east, west)
			}
			w.End()
			g.Terminate()
			harness.AwaitLevel(t, east, west, harness.GuestDirectory)
			l.DemandComplete(east)
			l.DemandComplete(west)
			west.Must("mirror", "verify", harness.GuestDirectory)
			if resyncs := west.Lifecycle("resync_started"); len(resyncs) > 0 {
				t.Errorf("the replica was filled again: %q", resyncs)
			}
		})
	}
}

// awaitFollowing waits until a replica has what its primary has now, while the guest writes on.
func awaitFollowing(t *testing.T, primary, replica *harness.Site) {
	t.Helper()
	goal, err := primary.MirrorNow(harness.GuestDirectory)
	if err != nil {
		t.Fatal(err)
	}
	harness.Await(t, harness.WaitTimeout, replica.Name+" follows", func() error {
		m, err := replica.MirrorNow(harness.GuestDirectory)
		return harness.Unless(err == nil && m.State == "replaying" && !m.Position.Before(goal.Position), "%+v, %v", m, err)
	})
}

func TestUpgradeOfACluster(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := harness.NewCluster(t, "east")
	for _, node := range c.Nodes {
		node.Binary = harness.PreviousProgram(t)
	}
	replaceNodeByNode(c, c.StartWithImage(), harness.Program)
}

// The guest keeps its session while the site is killed, upgraded and killed again. The gateway is upgraded first, or stays
// at the previous release until the guest has stopped.
func TestUpgradeOfASiteAndItsGateway(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	for name, binary := range map[string]string{"gateway first": harness.Program, "gateway stays": harness.PreviousProgram(t)} {
		for _, cache := range []string{"none", "writeback"} {
			t.Run(name+", cache "+cache, func(t *testing.T) {
				t.Parallel()
				s := previousSite(t, "east")
				g, l := guestAt(t, s, binary, "--cache", cache)
				w := l.Start(g.Exports())
				kill := func() {
					w.AwaitWrites(200)
					s.Kill()
					s.Start()
					w.AwaitWrites(200)
				}
				kill()
				upgrade(s)
				kill()
				w.End()
				l.DemandComplete(g.Exports())

				g.Terminate()
				l.DemandComplete(s)
				g.Binary = harness.Program
				g.Start()
				harness.WriteSome(t, l, g.Exports())
				l.DemandComplete(g.Exports())
			})
		}
	}
}

// An upgrade can be taken back node by node, under a writer, and then be made again.
func TestRollingBackToRelease(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c, l := harness.ThreeMasters(t)
	replaceNodeByNode(c, l, harness.PreviousProgram(t))
	replaceNodeByNode(c, l, harness.Program)
}

// replaceNodeByNode restarts each node with another binary, and checks that no acknowledged write is lost.
func replaceNodeByNode(c *harness.Cluster, l *harness.Load, binary string) {
	for _, node := range c.Nodes {
		owner := c.Owner(harness.ClusterImage, c.Nodes...)
		w := l.Start(owner)
		w.AwaitWrites(100)
		node.Terminate()
		if node == owner {
			w.Abandon()
			owner = c.Owner(harness.ClusterImage, c.But(node)...)
			l.GoOn(owner)
			w = l.Start(owner)
		}
		node.Binary = binary
		c.Start(node)
		w.AwaitWrites(100)
		w.End() // no write has failed at an owner that stayed
		c.AwaitWhole(harness.ClusterDirectory)
	}
	for _, node := range c.Nodes {
		l.DemandComplete(node)
	}
	c.Nodes[0].ScrubFinds(harness.ClusterDirectory, 0)
}
