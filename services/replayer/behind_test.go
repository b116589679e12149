package replayer

import (
	"errors"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/services/replayer/internal/follow"
)

// A site with less history is queried while the primary is unreachable, but not followed. So it does not retain its
// journal for a client that continues elsewhere a moment later.
func TestLaggingSiteIsNotMadeToWait(t *testing.T) {
	sitetest.Long(t)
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
	sitetest.Eventually(t, "north misses the primary", func() bool { return c.north.lag().Unheard > 0 })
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
	sitetest.Long(t)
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
	sitetest.Eventually(t, "west holds back", func() bool { _, noted := own.Replica.Notes().NotedDue(); return noted })
	c.toEast.Cut()
	c.east.stopOwner() // it is gone for good
	c.east.owns.Store(false)
	south.release()
	south.own(events.TagForced)
	c.north.awaitClaim(south)
	sitetest.Eventually(t, "west hears south", func() bool { s := c.west.status(); return s.Primary == "south" && s.Lag.Unheard == 0 })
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
