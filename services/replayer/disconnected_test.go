package replayer

import (
	"bytes"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/services/replayer/internal/follow"
)

// is reports whether the followed directory's status names a state, and why.
func (s *Service) is(t *testing.T, state follow.State, why string) func() bool {
	return func() bool {
		status, err := s.followers.Get(westID).Status.Query(t.Context())
		return err == nil && status.State == string(state) && strings.Contains(status.Error.String(), why)
	}
}

// A follower that the owner's journal does not wait for any more stops and says why; it stays
// so, whatever the owner says later, until it is synced again.
//
// A disconnected replica stops, refuses every start and does not resync by itself. It follows
// again after a new sync.
func TestDisconnectedFollowerStopsUntilItIsSyncedAgain(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	o, s, at, stop := levelWest(t, 4<<20, 20)
	kept := o.mark()

	o.disconnected.Store(true)
	o.head()
	sitetest.Eventually(t, "west stops", s.is(t, follow.Disconnected, "mirror resync --keep east --keep-refused vms/prod"))
	o.random(20)
	o.settle()

	o.disconnected.Store(false) // the owner forgets; this site does not
	o.head()
	stop()
	s, stop = startFollower(t, at)
	sitetest.Eventually(t, "west stays disconnected", s.is(t, follow.Disconnected, "mirror resync --keep east --keep-refused vms/prod"))
	if got := s.followers.Get(westID).Status.Marks().Logged; !got.Same(kept) {
		t.Fatalf("west went on to %v", got.Position)
	}
	content(t, s, "disk0", 4<<20) // what it has it still shows

	s.release(t, true)
	stop()
	s, stop = startFollower(t, at)
	sitetest.Eventually(t, "west is synced anew", s.level(o.mark()))
	o.random(20)
	o.settle()
	sitetest.Eventually(t, "west follows", s.level(o.mark()))
	stop()
	s, _ = startFollower(t, at)
	o.random(20)
	o.settle()
	sitetest.Eventually(t, "west goes on after a restart", s.level(o.mark()))
	if !bytes.Equal(content(t, s, "disk0", 4<<20), o.want("disk0")) {
		t.Fatal("west differs from east")
	}
}

// One that was disconnected while it was away is told so when it registers.
func TestFollowerIsToldThatItWasDisconnectedWhileAway(t *testing.T) {
	t.Parallel()
	o, _, at, stop := levelWest(t, 4<<20, 0)
	kept := o.mark()
	stop()
	o.disconnected.Store(true) // no head tells it
	o.random(20)
	s, _ := startFollower(t, at)
	sitetest.Eventually(t, "west is disconnected", s.is(t, follow.Disconnected, follow.ErrDisconnected.Error()))
	if got := s.followers.Get(westID).Status.Marks().Logged; !got.Same(kept) {
		t.Fatalf("west went on to %v", got.Position)
	}
	if got := s.followers.Get(westID).Reporter.Position(kept).State; got != events.ClientDisconnected {
		t.Errorf("west calls itself %s", got)
	}
}

// disconnectedWest starts a pair whose follower lags and was disconnected.
func disconnectedWest(t *testing.T) (east, west *party) {
	t.Helper()
	const size = 4 << 20
	east, west = newPair(t)
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: size})
	rng := rand.New(rand.NewPCG(3, 4))
	east.scribble(rng, "disk0", size, 500)
	west.follow()
	west.sameAs(east)
	must(east, api.JournalDisconnect, api.JournalFollowerRequest{Follower: "west.node"})
	sitetest.Eventually(t, "west is disconnected", west.shows(follow.Disconnected, ""))
	east.scribble(rng, "disk0", size, 20)
	return east, west
}

// A copy that was disconnected and has nothing of its own comes back by itself, if it is told to: also where it was
// disconnected before that, and not while it is paused. Listeners are told of all of it.
func TestDisconnectedCopyResyncsByItself(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *Timeouts) { to.StuckBackoff = time.Second })
	east, west := disconnectedWest(t)
	west.set(events.DirectoryConfigured{Paused: true, AutoResync: true})
	sitetest.Eventually(t, "west is paused", west.standsStill)
	west.stopFollowing()
	west.restartFollower()
	west.acquire(0, false)
	sitetest.Eventually(t, "west is paused after a restart", west.standsStill)
	if n := len(west.notes(events.ResyncStarted)); n != 0 {
		t.Errorf("%d resyncs of a paused copy", n)
	}
	west.set(events.DirectoryConfigured{AutoResync: true})
	west.sameAs(east)
	must(east, api.JournalDisconnect, api.JournalFollowerRequest{Follower: "west.node"})
	sitetest.Eventually(t, "the second one has ended", func() bool { return len(west.notes(events.ResyncEnded)) == 2 })
	west.sameAs(east)
	if notes := west.notes(events.ResyncStarted); len(notes) != 2 || notes[0] != "by itself" {
		t.Errorf("resyncs were noted as %q", notes)
	}
	if names := west.conflicts(); len(names) > 0 {
		t.Errorf("%v are kept", names)
	}
}

// A split brain is never resolved by itself.
func TestSplitBrainIsNotResyncedByItself(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	_, west := disconnectedWest(t)
	west.release()
	west.own(events.TagForced)
	west.write("disk0", []byte("west"), 0)
	want := west.read("vms/prod/disk0")
	west.release()
	west.set(events.DirectoryConfigured{AutoResync: true})
	west.follow()
	sitetest.Eventually(t, "the split brain is seen", west.shows(follow.SplitBrain, ""))
	if got := west.read("vms/prod/disk0"); !bytes.Equal(got, want) || len(west.notes(events.ResyncStarted)) > 0 {
		t.Error("it was resynced")
	}
}

// Nor is a copy that has what its primary lacks, which was promoted without it: it says so, and stays as it is.
func TestCopyWithMoreThanItsPrimaryIsNotResyncedByItself(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	c := newChain(t)
	c.north.set(events.DirectoryConfigured{Paused: true})
	sitetest.Eventually(t, "north is paused", c.north.standsStill)
	c.east.write("disk0", []byte("not at north"), 0)
	c.west.sameAs(c.east)
	must(c.east, api.JournalDisconnect, api.JournalFollowerRequest{Follower: "west.node"})
	sitetest.Eventually(t, "west is disconnected", c.west.shows(follow.Disconnected, ""))
	c.toEast.Cut()
	c.north.release()
	c.north.own(events.TagForced)
	want := c.west.read("vms/prod/disk0")
	c.west.set(events.DirectoryConfigured{AutoResync: true})
	sitetest.Eventually(t, "west says why it stays", c.west.shows(follow.Disconnected, follow.ErrNotCovered.Error()))
	if !bytes.Equal(c.west.read("vms/prod/disk0"), want) {
		t.Error("the copy changed")
	}
}

// A first sync whose source waits for it no more starts over by itself.
func TestDisconnectedFirstSyncStartsOverByItself(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	o := large(t)
	at := interrupt(t, o)
	o.disconnected.Store(true)
	fact := &events.DirectoryConfigured{Directory: westID, Pool: "vms", AutoResync: true}
	if _, err := at.Bus.Publish(t.Context(), events.StreamDirectories, fact); err != nil {
		t.Fatal(err)
	}
	s, _ := startFollower(t, at)
	sitetest.Eventually(t, "west is level", s.level(o.mark()))
	same(t, o.replica, s.followers.Get(westID).Status.Copy().Store)
}
