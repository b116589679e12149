package e2e_test

import (
	"bytes"
	"path/filepath"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// TestMirrorWithReleasedVersion mirrors between a site of each release and one of the
// program under test, whichever has the directory first: sites are never updated at one moment.
func TestMirrorWithReleasedVersion(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	eachRelease(t, mirrorWith)
}

func mirrorWith(t *testing.T, old string) {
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
			east, west := newSite(t, "east", c.flags...), newSite(t, "west", c.flags...)
			east.binary, west.binary = c.east, c.west
			for _, s := range []*site{east, west} {
				if c.flags != nil {
					s.creds = filepath.Join(s.data(), "operator.nk")
				}
				s.launch()
			}
			east.awaitReady(t)
			west.awaitReady(t)
			peers(t, "vms", east, west)
			liveTogether(t, east, west)
		})
	}
}

// liveTogether takes a directory through all that mirroring does with it.
func liveTogether(t *testing.T, east, west *site) {
	t.Helper()
	const dir, image, size = "vms/prod", "vms/prod/a", 8 << 20
	east.createImage(image, "8MiB", "--object-size", "1MiB")
	l := newLoad(t, size, image)
	write := func(at *site) {
		w := l.start(at)
		w.awaitWrites(100)
		w.end()
	}
	write(east)
	west.must("mirror", "add", dir) // a first sync
	awaitLevel(t, east, west, dir)
	write(east) // following
	awaitLevel(t, east, west, dir)
	l.demandComplete(west)

	east.must("mirror", "demote", dir) // in order
	west.promote(dir)
	write(west)
	awaitLevel(t, west, east, dir)
	l.demandComplete(east)

	east.must("mirror", "promote", "--force", dir) // two primaries
	east.put(image, 0, bytes.Repeat([]byte{0xea}, 64<<10))
	west.put(image, 1<<20, bytes.Repeat([]byte{0x3e}, 64<<10))
	west.must("mirror", "demote", dir)
	west.awaitState(dir, "split_brain")
	west.must("mirror", "resync", dir)
	awaitLevel(t, east, west, dir)
	sameContent(t, east, west, image)
	write(east)
	awaitLevel(t, east, west, dir)
	sameContent(t, east, west, image)
}

// TestGatewayWithReleasedVersion runs a gateway of one version at a site of the other. Its guests keep their
// sessions and their writes while the site is killed, and while it restarts with the program under test.
func TestGatewayWithReleasedVersion(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	eachReleaseSinceSecond(t, gatewayWith)
}

func gatewayWith(t *testing.T, old string) {
	for name, c := range map[string]struct{ site, gateway, cache string }{
		"old site":               {site: old, cache: "none"},
		"old site, writeback":    {site: old, cache: "writeback"},
		"old gateway":            {gateway: old, cache: "none"},
		"old gateway, writeback": {gateway: old, cache: "writeback"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, "east")
			s.binary = c.site
			s.start()
			s.createImage(guestImage, "8MiB")
			g := newGateway(t, []string{s.url()}, "--cache", c.cache)
			g.binary = c.gateway
			g.start()

			l := newLoad(t, 8<<20, guestImage)
			l.pace = guestPace
			w := l.start(g.exports())
			w.awaitWrites(200)
			s.kill()
			s.start()
			w.awaitWrites(200)
			s.terminate()
			s.binary = tidemark
			s.start()
			w.awaitWrites(200)
			w.end()
			l.demandComplete(g.exports())
			g.terminate()
			l.demandComplete(s)
		})
	}
}

// Release 0.2.0 knows no hand-over, and must not show its guest what the next writer has written.
func TestHandOverFailsTheGuestOfAReleasedGateway(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	s := newSite(t, "east")
	s.start()
	s.createImage(guestImage, "8MiB")
	first, second := &remote{gateway: newGateway(t, []string{s.url()})}, &remote{gateway: startGateway(t, []string{s.url()})}
	first.binary = secondRelease.program(t)
	first.start()
	first.conn, second.conn = first.dial(guestImage), second.dial(guestImage)
	defer hangUp(first.conn)
	defer hangUp(second.conn)
	first.awaitWrite(0, "1")
	s.must("client", "hand-over", guestImage)
	second.awaitWrite(0, "2")
	demandEIO(t, first.conn)
}

// TestRollingUpgradeFromRelease replaces a release at one node after the other, under a writer.
func TestRollingUpgradeFromRelease(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	eachReleaseSinceSecond(t, func(t *testing.T, old string) {
		c := newCluster(t, "east")
		for _, node := range c.nodes {
			node.binary = old
		}
		l := c.startWithImage()
		c.upgradeNodeByNode(l)
		c.nodes[0].scrubFinds(clusterDirectory, 0)
		for _, node := range c.nodes {
			l.demandComplete(node)
		}
	})
}

// An upgrade can be taken back node by node, under a writer, and then be made again.
func TestRollingBackToRelease(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	withReleases(t, func(t *testing.T, old string) {
		c, l := threeMasters(t)
		for _, binary := range []string{old, tidemark} {
			c.replaceNodeByNode(l, binary)
			c.nodes[0].scrubFinds(clusterDirectory, 0)
		}
	}, thirdRelease, fourthRelease)
}
