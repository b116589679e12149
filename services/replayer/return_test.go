package replayer

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
)

// A site that is no longer primary waits for no former primary: that one follows the current primary, and would make
// this journal retain its messages forever.
func TestFollowerAwaitsNoFormerPrimary(t *testing.T) {
	t.Parallel()
	c := newChain(t)
	befriend(t, c.east, c.north, c.east.at.Server.URL(), c.north.at.Server.URL())
	c.east.release()
	c.east.follow()
	sawDemotion(t, c.west, c.east)
	sawDemotion(t, c.north, c.east)
	c.east.release()
	c.west.release()
	c.west.own(events.TagPromoted)
	awaited := func() (n int) {
		for _, f := range c.west.follower.shared.Clients.Others(c.west.id) {
			if f.Site == c.east.at.Node.Site.UUID {
				n++
			}
		}
		return n
	}
	sitetest.Eventually(t, "west waits for east", func() bool { return awaited() == 1 })
	c.west.release()
	c.west.follow()
	sitetest.Eventually(t, "west waits for nobody", func() bool { return awaited() == 0 })
}
