package replayer

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// keepHistory also has the primary thin out its restore points before it returns.
func (p *party) keepHistory() {
	keep := 48 * time.Hour
	must(p, api.PastSet, api.PastSetRequest{Keep: &keep})
}

// awaitPresent returns the present moment, as soon as it can be cloned.
func (p *party) awaitPresent() (now api.ResolvedPoint) {
	p.t.Helper()
	sitetest.Eventually(p.t, "the present can be cloned", func() bool {
		var err error
		now, err = ask(p, api.PastFind, api.PointInTime{})
		return err == nil
	})
	return now
}

// Over a slow link, the restore point that follows the copying arrives before the new copy has a journal.
func TestHistoryBeginsAgainAfterEachResync(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west := written(t)
	link := sitetest.NewLink(t, east.at.Server.URL())
	addPeer(t, west.at, east.at.Node.Site, link.URL)
	east.keepHistory()
	west.follow()
	west.awaitPresent()
	link.Slow(50*time.Millisecond, 0)
	for n := 1; n <= 3; n++ {
		west.resync(uint64(n), false)
		sitetest.Eventually(t, "the resync has ended", func() bool { return len(west.notes(events.ResyncEnded)) == n })
		west.replaying()
		east.write("disk0", []byte("since"), 0) // a restore point itself needs no journal
		west.sameAs(east)
		west.awaitPresent()
	}
}

// Each replica's history begins at another restore point, and the primary knows only the first replica.
func TestThinningKeepsWhereLaterReplicasBegin(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for name, replicas := range map[string]int{"direct": 1, "chain": 2} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			east, west := written(t)
			north := newParty(t, "north", northID)
			befriend(t, west, north, west.at.Server.URL(), north.at.Server.URL())
			east.keepHistory()
			moments := map[*party]api.PointInTime{}
			for _, p := range []*party{west, north}[:replicas] {
				east.write("disk0", []byte("before it came"), 0)
				p.follow()
				p.awaitPresent()
				east.write("disk0", []byte("since"), 0)
				p.sameAs(east)
				moments[p] = api.PointInTime{Position: p.awaitPresent().Position}
			}
			must(east, api.PastRestore, api.RestoreRequest{At: moments[west]})
			east.job(events.JobRestore, events.JobIsConcluded)
			west.stopFollowing() // what the primary was told must outlast that, and its own restart
			sitetest.Eventually(t, "west has left", func() bool { return len(east.follower.shared.Followers.Others(eastID)) == 0 })
			east.restartOwner()
			east.own("")
			east.write("disk0", make([]byte, jobImageSize/2), 0)
			east.overwrite(4)
			east.keepHistory()
			west.follow()
			for p, moment := range moments {
				p.sameAs(east)
				if _, err := ask(p, api.PastFind, moment); err != nil {
					t.Errorf("%s: %v", p.at.Node.Site.Name, err)
				}
			}
		})
	}
}
