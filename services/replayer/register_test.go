package replayer

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/host"
	"tidemark/internal/host/source"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
	"tidemark/services/replayer/internal/mirror"
)

// A client that sends the end of its history is registered only if the source's history includes that end. The journal
// is retained for no other client.
func TestMadeKnownOnlyWithACommonHistory(t *testing.T) {
	t.Parallel()
	east, west := levelPair(t)
	own := west.follower.followers.Get(westID).Status.Copy()
	right := *host.TipOf(own.Store)
	otherDirectory, otherTag, otherChain, ahead := right, right, right, right
	otherDirectory.History = "another"
	otherTag.Claim.Mark.Chain++
	otherChain.End.Chain++
	ahead.End.Position++
	for client, c := range map[string]struct {
		tip    api.Tip
		linked bool
	}{
		"north.same": {right, true}, "north.life": {otherDirectory, false}, "north.tag": {otherTag, false},
		"north.chain": {otherChain, false}, "north.ahead": {ahead, false},
	} {
		reply := must(east, source.SyncBegin, api.SyncBeginRequest{
			Follower: client, Site: west.at.Node.Site.UUID, Mark: right.End, Tip: &c.tip,
		})
		known := func() bool {
			return slices.ContainsFunc(east.status().Followers, func(c api.Follower) bool { return c.ID == client })
		}
		if reply.Linked != c.linked || reply.Stream == "" || !c.linked && known() {
			t.Errorf("%s: %+v", client, reply)
		}
		if c.linked {
			sitetest.Eventually(t, client+" is known", known)
		}
	}
}

func TestFollowerThatCannotReadAllEntriesIsRefused(t *testing.T) {
	t.Parallel()
	east, west := levelPair(t)
	old := api.AsFollower(api.ToHost(east.at.Bus.Conn(), east.id), events.RevisionNewest-1)
	site := west.at.Node.Site.UUID
	for what, err := range map[string]error{
		"a registration": source.SyncBegin.Do(t.Context(), old, api.SyncBeginRequest{Follower: "west.node", Site: site}),
		"a feed":         api.SyncFeed.Do(t.Context(), old, api.FeedRequest{Follower: "west.node", Site: site}),
	} {
		if err == nil || !strings.Contains(err.Error(), "upgrade it through 0.6.0") {
			t.Errorf("%s: %v", what, err)
		}
	}
}

// lastWord returns what the origin's site knows of west.
func (o *origin) lastWord() *events.PositionCommitted {
	o.t.Helper()
	m, err := o.site.Bus.Last(o.t.Context(), events.StreamPositions, events.PositionSubject(eastID, "west.node"))
	if err != nil {
		o.t.Fatal(err)
	}
	fact, err := events.Unmarshal(m.Data)
	if err != nil {
		o.t.Fatal(err)
	}
	return fact.(*events.PositionCommitted)
}

// release ends the following of the directory, and removes its copy if that is asked for.
func (s *Service) release(t *testing.T, remove bool) {
	t.Helper()
	if _, _, err := s.Release(t.Context(), &events.ReleaseRequested{
		Directory: westID, Role: events.Slave, Pool: "vms", Path: "/prod", Remove: remove,
	}); err != nil {
		t.Fatal(err)
	}
}

func (s *Service) acquire(t *testing.T) {
	t.Helper()
	if _, err := s.Acquire(t.Context(), &events.AcquireRequested{
		Operation: "2", Directory: westID, Role: events.Slave, Epoch: 2,
		Pool: "vms", Path: "/prod",
	}); err != nil {
		t.Fatal(err)
	}
}

// A follower that is released is no client any more; but if the directory is acquired again
// before its source heard so, that word is not said of the new registration, neither by this
// process nor by one that was killed when it had sent it.
func TestDepartureEndsNoLaterRegistration(t *testing.T) {
	t.Parallel()
	o, s, _, _ := levelWest(t, 4<<20, 20)
	f := s.followers.Get(westID)
	last := f.Selector.Last()
	s.release(t, false)
	sitetest.Eventually(t, "west is no client", func() bool { return o.lastWord().State == events.ClientRemoved })
	sitetest.Eventually(t, "the departure has ended", func() bool { return s.departures.Len() == 0 })

	pending, end := s.departures.Begin(context.WithoutCancel(t.Context()), f.Dir.Name, last.Peer.Peer)
	defer end()
	elsewhere, end := s.departures.Begin(t.Context(), f.Dir.Name, "another peer")
	defer end()
	east := sourceAt(o.site)
	east.Follower, east.FollowerSite = last.Follower, last.FollowerSite
	over, err := east.LastRecord(pending)
	if err != nil {
		t.Fatal(err)
	}
	s.acquire(t)
	sitetest.Eventually(t, "west follows again", func() bool { return s.followers.Get(westID).Selector.Last() != nil })
	if !errors.Is(context.Cause(pending), mirror.ErrFollowsAgain) || elsewhere.Err() != nil {
		t.Errorf("pending %v, elsewhere %v", context.Cause(pending), elsewhere.Err())
	}
	f.Selector.Leave(pending, last)
	if got := o.lastWord().State; got != events.ClientConnected {
		t.Errorf("west follows and is %s", got)
	}
	if err := east.UnregisterAt(t.Context(), over); !errors.Is(err, bus.ErrOvertaken) {
		t.Errorf("a word that was sent before west registered is heard: %v", err)
	}
	if got := o.lastWord().State; got != events.ClientConnected {
		t.Errorf("west follows and is %s", got)
	}
	s.release(t, false)
	sitetest.Eventually(t, "west is no client", func() bool { return o.lastWord().State == events.ClientRemoved })
}

// When many directories leave, a departure waits in the link's request queue for longer than one request's timeout.
func TestDepartureWaitsForItsTurn(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	o, s, _, _ := levelWest(t, 4<<20, 20)
	link := s.followers.Get(westID).Selector.Last().Link
	busy, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	var ends []func()
	for {
		_, done, err := link.AcquireSlot(busy)
		if err != nil {
			break
		}
		ends = append(ends, done)
	}
	s.release(t, false)
	<-time.After(DefaultTimeouts().Request + time.Second)
	for _, end := range ends {
		end()
	}
	sitetest.Eventually(t, "west is no client", func() bool { return o.lastWord().State == events.ClientRemoved })
}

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
		for _, f := range c.west.follower.shared.Followers.Others(c.west.id) {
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
