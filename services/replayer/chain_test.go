package replayer

import (
	"errors"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/cluster/site"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/services/replayer/internal/follow"
	"tidemark/services/replayer/internal/mirror"
)

// searchInterval is how often followers look for a better source in the tests of that search.
const searchInterval = time.Second

const northID events.DirectoryID = "0123456789abcdef"

// befriend makes sites peers of each other, each at a URL.
func befriend(t testing.TB, a, b *party, urlOfA, urlOfB string) {
	t.Helper()
	addPeer(t, a.at, b.at.Node.Site, urlOfB)
	addPeer(t, b.at, a.at.Node.Site, urlOfA)
}

// addPeer gives a site a peer, in a pool that is mirrored.
func addPeer(t testing.TB, at *sitetest.Site, peer site.Site, url string) {
	t.Helper()
	for _, fact := range []events.Fact{&events.MirrorEnabled{Pool: "vms"}, &events.PeerAdded{
		Pool: "vms", Peer: peer.UUID, Site: peer.Name, URL: url, Direction: events.ReceiveAndSend,
	}} {
		if _, err := at.Bus.Publish(t.Context(), events.StreamPools, fact); err != nil {
			t.Fatal(err)
		}
	}
}

// chain is east, west and north, where north knows west only.
type chain struct {
	east, west, north *party
	toEast            *sitetest.Link // from west
}

func newChain(t *testing.T) *chain {
	t.Helper()
	c := &chain{east: newParty(t, "east", eastID), west: newParty(t, "west", westID), north: newParty(t, "north", northID)}
	c.toEast = sitetest.NewLink(t, c.east.at.Server.URL())
	befriend(t, c.east, c.west, c.toEast.URL, c.west.at.Server.URL())
	befriend(t, c.west, c.north, c.west.at.Server.URL(), c.north.at.Server.URL())
	c.east.own("")
	must(c.east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 8 << 20})
	c.east.write("disk0", []byte("before"), 5<<20)
	c.west.follow()
	c.west.sameAs(c.east)
	c.north.follow()
	c.north.sameAs(c.east)
	return c
}

func (p *party) lastSource() *mirror.Remote { return p.follower.followers.Get(p.id).Selector.Last() }

func (p *party) lag() api.Lag { return must(p, api.DirectoryStatus, api.Nothing{}).Lag }

// waitsFor returns the position that a follower's journal waits for, of its own followers.
func (p *party) waitsFor() events.Position {
	return p.follower.shared.Followers.Needed(p.id, "vms", p.follower.followers.Get(p.id).Status.Primary.SiteID())
}

// A follower of a follower goes on following it as long as there is nothing better, over a
// fail-over to it too, and knows how far the primary is.
func TestChainOfSites(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *Timeouts) { to.SourceSearch = searchInterval })
	c := newChain(t)
	source := c.north.lastSource()
	primary := func() string { return must(c.north, api.DirectoryStatus, api.Nothing{}).Primary }
	sitetest.Eventually(t, "north knows a primary that it does not follow", func() bool { return primary() == "east" })
	until := time.Now().Add(searchInterval + 2*time.Second) // it has looked for a better one by then
	for time.Now().Before(until) {
		c.east.write("disk0", noise(8<<10), 1<<20)
		<-time.After(10 * time.Millisecond)
	}
	c.north.sameAs(c.east)
	if c.north.lastSource() != source {
		t.Error("north has set up anew what it followed")
	}
	committed := c.north.follower.followers.Get(northID).Status.Marks().Committed.Position
	if needed := c.west.waitsFor(); needed > c.north.follower.followers.Get(northID).Status.Marks().Applied.Position || needed == 0 {
		t.Errorf("west's journal waits for %v, north has committed %v", needed, committed)
	}

	c.toEast.BlackHole() // north is in contact with west, and west with no primary
	sitetest.Eventually(t, "north knows that the primary is not heard", func() bool { return c.north.lag().SilentFor > 0 })
	c.east.write("disk0", noise(8<<10), 2<<20)
	c.toEast.Heal()
	c.north.sameAs(c.east)
	sitetest.Eventually(t, "the primary is heard again", func() bool { return c.north.lag() == (api.Lag{}) })

	c.east.release()
	c.east.follow() // so that west gets the demotion from this site
	sawDemotion(t, c.west, c.east)
	sawDemotion(t, c.north, c.east)
	c.west.release()
	c.west.own(events.TagPromoted)
	c.west.write("disk0", noise(8<<10), 3<<20)
	c.north.sameAs(c.west)
	if c.north.lastSource() != source {
		t.Error("north was set up anew when the site that it follows became primary")
	}
	sitetest.Eventually(t, "north knows its primary", func() bool { return primary() == "west" })
	c.east.sameAs(c.west)
}

// A site whose journal is recreated by a resync reports that to its follower, whose resync then copies from it because
// no primary is reachable.
func TestResyncAlongAChain(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := newChain(t)
	sitetest.Eventually(t, "west is disconnected", func() bool {
		// On a busy machine west may follow north for a moment, and is then no client of east's.
		_, err := ask(c.east, api.JournalDisconnect, api.JournalFollowerRequest{Follower: "west.node"})
		if err != nil && fault.CodeOf(err) != fault.NotFound {
			t.Fatal(err)
		}
		return c.west.shows(follow.Disconnected, "")()
	})
	c.east.write("disk0", noise(8<<10), 1<<20)
	c.west.resync(1, false)
	c.west.sameAs(c.east)
	sitetest.Eventually(t, "north says why it does not follow", c.north.shows(follow.Errored, "its journal begins after"))
	c.north.resync(1, false)
	c.north.sameAs(c.east)
	c.east.write("disk0", noise(8<<10), 2<<20)
	c.north.sameAs(c.east)
}

// Several peers follow one primary; one is added later, one is removed and not waited for.
func TestPeersComeAndGo(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := newChain(t)
	befriend(t, c.east, c.north, c.east.at.Server.URL(), c.north.at.Server.URL()) // later
	sitetest.Eventually(t, "north follows the primary itself", func() bool { return c.north.lastSource().Peer.Site == "east" })
	c.east.write("disk0", noise(8<<10), 1<<20)
	c.north.sameAs(c.east)
	c.west.sameAs(c.east)
	sitetest.Eventually(t, "west does not wait for north any more", func() bool {
		return c.west.waitsFor() > c.west.follower.followers.Get(westID).Status.Marks().Logged.Position
	})

	c.toEast.Cut()
	for _, p := range []*party{c.east, c.north} {
		_, err := p.at.Bus.Publish(t.Context(), events.StreamPools, &events.PeerRemoved{Pool: "vms", Peer: c.west.at.Node.Site.UUID})
		if err != nil {
			t.Fatal(err)
		}
	}
	lagging := c.west.follower.followers.Get(westID).Status.Marks().Committed.Position
	c.east.write("disk0", noise(8<<10), 2<<20)
	c.north.sameAs(c.east)
	sitetest.Eventually(t, "east does not wait for west any more", func() bool {
		followers := must(c.east, api.DirectoryStatus, api.Nothing{}).Followers
		for _, follower := range followers {
			if follower.ID == "west.node" && follower.Position <= lagging {
				return false
			}
		}
		return true
	})
}

// A replica does not report zero lag while the directory has no host at its source: another process there may have
// logged more already.
func TestSourceThatReleasesTheDirectory(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	c := newChain(t)
	f := c.north.follower.followers.Get(c.north.id)
	sitetest.Eventually(t, "north is level", func() bool { return c.north.status().State == string(follow.Replaying) })
	c.west.stopFollowing()
	sitetest.Eventually(t, "north is told so", func() bool {
		return !f.Status.Primary.HasFeed()
	})
	if s := c.north.status(); s.State == string(follow.Replaying) {
		t.Errorf("north goes on to be %s, %d entries behind", s.State, s.Lag.Entries)
	}
}

// Sites that follow each other while the primary is gone come to no harm, and follow it
// again when it is back.
func TestFollowersOfEachOther(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *Timeouts) { to.SourceSearch = searchInterval })
	c := newChain(t)
	befriend(t, c.east, c.north, c.east.at.Server.URL(), c.north.at.Server.URL())
	sitetest.Eventually(t, "north follows the primary itself", func() bool { return c.north.lastSource().Peer.Site == "east" })
	c.toEast.Cut() // west follows north now
	sitetest.Eventually(t, "west follows north", func() bool { return c.west.lastSource().Peer.Site == "north" })
	c.east.write("disk0", noise(8<<10), 1<<20)
	c.west.sameAs(c.east)
	c.east.release() // no site is primary
	c.east.follow()
	sawDemotion(t, c.north, c.east)
	sawDemotion(t, c.west, c.east)
	c.toEast.Heal()
	until := time.Now().Add(searchInterval + 5*time.Second)
	for time.Now().Before(until) {
		if lag := c.west.lag(); lag.Entries != 0 {
			t.Fatalf("nobody writes, and west is behind: %+v", lag)
		}
		<-time.After(100 * time.Millisecond)
	}
	c.east.release()
	c.east.own(events.TagPromoted)
	c.east.write("disk0", noise(8<<10), 2<<20)
	c.west.sameAs(c.east)
	c.north.sameAs(c.east)
	for _, p := range []*party{c.west, c.north} {
		sitetest.Eventually(t, p.at.Node.Site.Name+" follows the primary", func() bool { return p.lastSource().Peer.Site == "east" })
	}
}

// Two sites follow each other while no site is primary. A third one was primary meanwhile, too briefly for them to
// notice. They receive its demotion too, without which neither can be promoted.
func TestShortPrimary(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := newChain(t)
	toNorth := sitetest.NewLink(t, c.north.at.Server.URL())
	befriend(t, c.east, c.north, c.east.at.Server.URL(), toNorth.URL)
	addPeer(t, c.west.at, c.north.at.Node.Site, toNorth.URL)
	c.east.release()
	c.east.follow()
	sawDemotion(t, c.west, c.east)
	sawDemotion(t, c.north, c.east)
	toNorth.Cut()
	for p, site := range map[*party]string{c.east: "west", c.west: "east"} {
		sitetest.Eventually(t, "it follows "+site, func() bool {
			source := p.lastSource()
			return source != nil && source.Peer.Site == site
		})
	}
	c.north.release()
	c.north.own(events.TagPromoted)
	c.north.write("disk0", noise(8<<10), 2<<20)
	c.north.release()
	c.north.follow()
	toNorth.Heal()
	for _, p := range []*party{c.east, c.west} {
		sawDemotion(t, p, c.north)
	}
}

// A site with less history is queried while the primary is unreachable, but not followed. So it does not retain its
// journal for a client that continues elsewhere a moment later.
func TestLaggingSiteIsNotMadeToWait(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := newChain(t)
	fromWest := sitetest.NewLink(t, c.north.at.Server.URL())
	addPeer(t, c.west.at, c.north.at.Node.Site, fromWest.URL)
	fromWest.Cut() // north hears west, and west does not hear north
	toEast := sitetest.NewLink(t, c.east.at.Server.URL())
	befriend(t, c.east, c.north, toEast.URL, c.north.at.Server.URL())
	sitetest.Eventually(t, "north follows the primary itself", func() bool { return c.north.lastSource().Peer.Site == "east" })
	free := func() bool {
		return c.west.waitsFor() > c.west.follower.followers.Get(westID).Status.Marks().Logged.Position
	}
	sitetest.Eventually(t, "west does not wait for north any more", free)
	c.toEast.Cut()
	c.east.write("disk0", noise(8<<10), 1<<20)
	c.north.sameAs(c.east)
	toEast.Cut()
	sitetest.Eventually(t, "north misses the primary", func() bool { return c.north.lag().SilentFor > 0 })
	// The status names the outage, and no longer what the last try has met.
	north := c.north.follower.followers.Get(northID)
	sitetest.Eventually(t, "north has looked at west", func() bool { return errors.Is(north.Status.Err(), follow.ErrReconnect) })
	toEast.Heal()
	c.east.write("disk0", noise(8<<10), 2<<20)
	c.north.sameAs(c.east)
	if !free() {
		t.Errorf("west's journal waits for %v, of a site that does not follow it", c.west.waitsFor())
	}
}

// Claims that a site delays are in its journal and will arrive. Its follower has not diverged from it, and drops
// nothing.
func TestClaimsThatAreHeldBackAreNotGivenUp(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := newChain(t)
	south := newParty(t, "south", "aabbccddeeff0011")
	befriend(t, c.east, south, c.east.at.Server.URL(), south.at.Server.URL())
	befriend(t, c.west, south, c.west.at.Server.URL(), south.at.Server.URL())
	south.follow()
	south.sameAs(c.east)
	before := c.west.status().Applied
	c.west.configure(time.Hour)
	own := c.west.follower.followers.Get(westID).Status.Copy()
	sitetest.Eventually(t, "west holds back", func() bool { _, noted := own.Store.Markers().RecordedDue(); return noted })
	c.toEast.Cut()
	c.east.stopOwner() // it is gone for good
	c.east.owns.Store(false)
	south.release()
	south.own(events.TagForced)
	c.north.awaitClaim(south)
	sitetest.Eventually(t, "west hears south", func() bool { s := c.west.status(); return s.Primary == "south" && s.Lag.SilentFor == 0 })
	if applied := c.west.status().Applied; !applied.Same(before) {
		t.Fatalf("west has applied %v", applied.Position)
	}
	f := c.north.follower.followers.Get(northID)
	created, _ := f.Status.Copy().Journal.Opened()
	source := f.Selector.Last()
	source.Close()
	sitetest.Eventually(t, "north follows again", func() bool { return f.Status.Copy() != nil && f.Selector.Last() != source })
	if now, _ := f.Status.Copy().Journal.Opened(); !now.Equal(created) {
		t.Error("north has given up what west has")
	}
}
