//go:build medium || long

package releases_test

import (
	"bytes"
	"path/filepath"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// TestMirrorWithReleasedVersion mirrors between a site of the previous release and one of the
// program under test, whichever has the directory first: sites are never updated at one moment.
func TestMirrorWithReleasedVersion(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	old := harness.PreviousProgram(t)
	for name, c := range map[string]struct {
		east, west string // the binary of each; empty: that under test
		flags      []string
	}{
		"old source":          {east: old},
		"old follower":        {west: old},
		"old source, users":   {east: old, flags: []string{"--auth"}},
		"old follower, users": {west: old, flags: []string{"--auth"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			east, west := harness.NewSite(t, "east", c.flags...), harness.NewSite(t, "west", c.flags...)
			east.Binary, west.Binary = c.east, c.west
			for _, s := range []*harness.Site{east, west} {
				if c.flags != nil {
					s.Creds = filepath.Join(s.Data(), "operator.nk")
				}
				s.Launch()
			}
			east.AwaitReady(t)
			west.AwaitReady(t)
			harness.Peers(t, "vms", east, west)
			liveTogether(t, east, west)
		})
	}
}

// liveTogether takes a directory through all that mirroring does with it.
func liveTogether(t *testing.T, east, west *harness.Site) {
	t.Helper()
	const dir, image, size = "vms/prod", "vms/prod/a", 8 << 20
	east.CreateImage(image, "8MiB", "--object-size", "1MiB")
	l := harness.NewLoad(t, size, image)
	write := func(at *harness.Site) {
		w := l.Start(at)
		w.AwaitWrites(100)
		w.End()
	}
	write(east)
	west.Must("mirror", "add", dir) // a first sync
	harness.AwaitLevel(t, east, west, dir)
	write(east) // following
	harness.AwaitLevel(t, east, west, dir)
	l.DemandComplete(west)

	east.Must("mirror", "demote", dir) // in order
	west.Promote(dir)
	write(west)
	harness.AwaitLevel(t, west, east, dir)
	l.DemandComplete(east)

	east.Must("mirror", "promote", "--force", dir) // two primaries
	east.Put(image, 0, bytes.Repeat([]byte{0xea}, 64<<10))
	west.Put(image, 1<<20, bytes.Repeat([]byte{0x3e}, 64<<10))
	west.Must("mirror", "demote", dir)
	west.AwaitState(dir, "split_brain")
	west.Must("mirror", "resync", dir)
	harness.AwaitLevel(t, east, west, dir)
	harness.SameContent(t, east, west, image)
	write(east)
	harness.AwaitLevel(t, east, west, dir)
	harness.SameContent(t, east, west, image)
}

// TestGatewayWithReleasedVersion runs a gateway of one version at a site of the other. Its guests keep their
// sessions and their writes while the site is killed, and while it restarts with the program under test.
func TestGatewayWithReleasedVersion(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	old := harness.PreviousProgram(t)
	for name, c := range map[string]struct{ site, gateway, cache string }{
		"old site":               {site: old, cache: "none"},
		"old site, writeback":    {site: old, cache: "writeback"},
		"old gateway":            {gateway: old, cache: "none"},
		"old gateway, writeback": {gateway: old, cache: "writeback"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := harness.NewSite(t, "east")
			s.Binary = c.site
			s.Start()
			s.CreateImage(harness.GuestImage, "8MiB")
			g := harness.NewGateway(t, []string{s.URL()}, "--cache", c.cache)
			g.Binary = c.gateway
			g.Start()

			l := harness.NewLoad(t, 8<<20, harness.GuestImage)
			l.Pace = harness.GuestPace
			w := l.Start(g.Exports())
			w.AwaitWrites(200)
			s.Kill()
			s.Start()
			w.AwaitWrites(200)
			s.Terminate()
			s.Binary = harness.Program
			s.Start()
			w.AwaitWrites(200)
			w.End()
			l.DemandComplete(g.Exports())
			g.Terminate()
			l.DemandComplete(s)
		})
	}
}

// TestRollingUpgradeFromRelease replaces a release at one node after the other, under a writer.
func TestRollingUpgradeFromRelease(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	old := harness.PreviousProgram(t)
	c := harness.NewCluster(t, "east")
	for _, node := range c.Nodes {
		node.Binary = old
	}
	l := c.StartWithImage()
	upgradeNodeByNode(c, l)
	c.Nodes[0].ScrubFinds(harness.ClusterDirectory, 0)
	for _, node := range c.Nodes {
		l.DemandComplete(node)
	}
}

// An upgrade can be taken back node by node, under a writer, and then be made again.
func TestRollingBackToRelease(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c, l := harness.ThreeMasters(t)
	for _, binary := range []string{harness.PreviousProgram(t), harness.Program} {
		replaceNodeByNode(c, l, binary)
		c.Nodes[0].ScrubFinds(harness.ClusterDirectory, 0)
	}
}
