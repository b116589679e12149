package replayer

import (
	"bytes"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/services/replayer/internal/follow"
)

// is reports whether the followed directory's status names a state, and why.
func (s *Service) is(t *testing.T, state follow.State, why string) func() bool {
	return func() bool {
		status, err := s.followers.Get(westID).Status.Query(t.Context())
		return err == nil && status.State == string(state) && strings.Contains(status.Error, why)
	}
}

// A follower that the owner's journal does not wait for any more stops and says why; it stays
// so, whatever the owner says later, until it is synced again.
//
// A disconnected replica stops, refuses every start and does not resync by itself. It follows
// again after a new sync.
func TestDisconnectedFollowerStopsUntilItIsSyncedAgain(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	o, s, at, stop := levelWest(t, 4<<20, 20)
	kept := o.mark()

	o.disconnected.Store(true) // and the heads say so
	sitetest.Eventually(t, "west stops", s.is(t, follow.Disconnected, "mirror resync --keep east --keep-refused vms/prod"))
	o.random(20)
	o.settle()

	o.disconnected.Store(false) // the owner forgets; this site does not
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
	o.silence() // no head tells it
	o.disconnected.Store(true)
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
