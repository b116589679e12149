package replayer

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/services/replayer/internal/follow"
)

const otherID events.DirectoryID = "ffeeddccbbaa9988"

// says publishes what the holder of another directory of the site says.
func (p *party) says(stream string, f events.Fact) {
	p.t.Helper()
	if _, err := p.at.Bus.Publish(p.t.Context(), stream, f); err != nil {
		p.t.Fatal(err)
	}
}

// A first sync waits while as many are under way as there may be, and says so; so does a resync, whose old copy is served
// meanwhile. A turn ends when it is given back, when its holder is fenced, and when its directory is none any more.
func TestFirstSyncWaitsForASlot(t *testing.T) {
	t.Parallel()
	east, west := newPair(t)
	east.own("")
	must[api.Image](east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 1 << 20})
	east.write("disk0", []byte("east"), 0)
	other := func(epoch uint64, state events.SyncStanding) {
		t.Helper()
		west.says(events.StreamPositions, &events.SyncQueued{Directory: otherID, Epoch: epoch, Standing: state})
	}
	west.says(events.StreamPools, &events.FirstSyncsBounded{Most: 1})
	other(1, events.SyncClaims)
	west.restartFollower()
	west.follow()
	sitetest.Eventually(t, "the first sync waits", west.shows(follow.Stopped, api.InLine(1)))
	if lag := west.lag(); lag.Unheard != 0 {
		t.Errorf("who waits for its turn misses its primary: %+v", lag)
	}
	other(1, events.SyncLeft)
	west.sameAs(east)

	other(2, events.SyncClaims)
	west.resync(1, false)
	sitetest.Eventually(t, "the resync waits", west.shows(follow.Resyncing, api.InLine(1)))
	west.read("vms/prod/disk0")
	west.says(events.StreamPositions, &events.PositionsFenced{Directory: otherID, Epoch: 2})
	west.sameAs(east)

	other(3, events.SyncClaims)
	west.resync(2, false)
	sitetest.Eventually(t, "the next resync waits", west.shows(follow.Resyncing, api.InLine(1)))
	west.says(events.StreamDirectories, &events.DirectoryForgotten{Directory: otherID, Pool: "vms"})
	west.sameAs(east)
	sitetest.Eventually(t, "nobody is in the line", func() bool { return west.follower.queue.Len() == 0 })
}
