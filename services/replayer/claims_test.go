package replayer

import (
	"context"
	"errors"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/services/replayer/internal/follow"
)

// undisturbed demands that listeners at a site were never told of a split brain.
func (p *party) undisturbed() {
	p.t.Helper()
	if s := p.status(); s.Split != nil || p.told(events.Diverged) != 0 {
		p.t.Errorf("%s shows a split brain: %+v", p.at.Node.Site.Name, s.Split)
	}
}

// awaitClaim waits until a follower has applied all that its owner has.
func (p *party) awaitClaim(owner *party) {
	p.t.Helper()
	sitetest.Eventually(p.t, p.at.Node.Site.Name+" holds the claim", func() bool {
		return p.status().Applied.Same(owner.status().Applied)
	})
}

// A forced promotion is undone before any write. The followers of the promoted site have its unused claims. They drop
// them as it does, whether the primary has meanwhile written, been reopened, or done nothing.
func TestClaimsAreGivenUpAlongAChain(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	for name, meanwhile := range map[string]func(*chain){
		"written": func(c *chain) { c.east.write("disk0", []byte("east"), 1<<20) },
		"opened":  func(c *chain) { c.east.release(); c.east.own(events.TagForced) },
		"idle":    func(*chain) {},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newChain(t)
			c.west.release()
			c.west.own(events.TagForced)
			c.north.awaitClaim(c.west)
			meanwhile(c)
			c.west.release()
			c.west.follow()
			c.west.sameAs(c.east)
			c.north.sameAs(c.east)
			c.east.write("disk0", []byte("goes on"), 2<<20)
			c.north.sameAs(c.east)
			c.north.undisturbed()
		})
	}
}

// West gives up its claims after north has compared the histories, and before north asks for the journal. That
// journal does not continue north's copy, which is no split brain: north has only to compare again.
func TestSourceGivesUpClaimsAfterTheComparison(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for name, meanwhile := range map[string]func(*chain){
		"written": func(c *chain) { c.east.write("disk0", []byte("east"), 1<<20) },
		"idle":    func(*chain) {}, // west's new journal stays empty
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newChain(t)
			c.west.release()
			c.west.own(events.TagForced)
			c.north.awaitClaim(c.west)
			c.north.set(events.DirectoryConfigured{Paused: true}) // so that the test takes the follower's steps
			sitetest.Eventually(t, "north is paused", c.north.standsStill)
			ctx, cancel := context.WithTimeout(t.Context(), sitetest.WaitTimeout)
			defer cancel()
			f := c.north.follower.followers.Get(northID)
			own := f.Status.Copy()
			src, err := f.Selector.Find(ctx, own)
			if err != nil {
				t.Fatal(err)
			}
			defer src.Close()

			meanwhile(c)
			c.west.release()
			c.west.follow()
			c.west.sameAs(c.east)
			err = f.Selector.NewSession(own, src).Run(ctx)
			if _, _, isStuck := follow.NeedsOperator(err); isStuck || !errors.Is(err, follow.ErrReconnect) {
				t.Fatalf("north stopped following with: %v", err)
			}
			c.north.set(events.DirectoryConfigured{})
			c.north.sameAs(c.east)
			c.north.undisturbed()
		})
	}
}

// Of two followers of one site, one was promoted. The other one meets the primary that was there all the while.
func TestClaimsAreGivenUpByAnotherFollower(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := newChain(t)
	c.west.release()
	c.west.own(events.TagForced)
	c.north.awaitClaim(c.west)
	c.west.stopOwner() // it is gone for good
	c.west.owns.Store(false)
	befriend(t, c.east, c.north, c.east.at.Server.URL(), c.north.at.Server.URL())
	c.north.sameAs(c.east)
	c.east.write("disk0", []byte("goes on"), 2<<20)
	c.north.sameAs(c.east)
	c.north.undisturbed()
}

// While there is no primary, among copies that differ only by claims those with less history follow, and all end with
// one history.
func TestClaimsAreGivenUpWithoutAPrimary(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := newChain(t)
	c.north.release()
	c.toEast.Cut()
	c.west.release()
	c.west.own(events.TagForced)
	c.west.release()
	befriend(t, c.east, c.north, c.east.at.Server.URL(), c.north.at.Server.URL())
	c.north.follow()
	c.east.write("disk0", []byte("west lacks this"), 1<<20)
	c.north.sameAs(c.east)
	c.east.release()
	c.toEast.Heal()
	c.west.follow()
	c.east.follow()
	for _, p := range []*party{c.west, c.north} {
		sitetest.Eventually(t, p.at.Node.Site.Name+" holds what east holds", func() bool {
			return p.status().Applied.Same(c.east.status().Applied)
		})
	}
	c.west.release()
	c.west.own(events.TagPromoted)
	c.east.sameAs(c.west)
	c.north.sameAs(c.west)
	for _, p := range []*party{c.east, c.west, c.north} {
		p.undisturbed()
	}
}

// A copy with entries that the primary lacks has diverged, even if the primary itself has only claimed tags: those
// entries would be lost.
func TestEntriesAreNeverGivenUpForClaims(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *Timeouts) { to.StuckBackoff = time.Second })
	c := newChain(t)
	c.north.release()
	c.east.write("disk0", []byte("north will lack this"), 1<<20)
	c.west.sameAs(c.east)
	c.north.own(events.TagForced)
	c.toEast.Cut() // west knows north alone
	sitetest.Eventually(t, "west shows the split brain", func() bool {
		s := c.west.status()
		return s.State == string(follow.SplitBrain) && s.Split != nil && s.Split.Ours.Entries == 1 && s.Split.Theirs.Entries == 0
	})
}
