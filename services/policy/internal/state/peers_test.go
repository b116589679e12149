package state

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// twoPools returns a site that owns vms/prod at node n1, and has a replica of the same history in the pool copy.
func twoPools(more ...events.Fact) *State {
	s := NewState()
	for seq, fact := range append([]events.Fact{
		&events.PoolCreated{Pool: "vms"}, &events.PoolCreated{Pool: "copy"},
		&events.InstanceAdded{Node: "n1", Service: events.ServiceReplayer, Incarnation: "1"},
		&events.DirectoryCreated{Directory: "original", Pool: "vms", Path: "/prod"},
		&events.DirectoryMapped{Directory: "original", Node: "n1", Role: events.Master, Epoch: 1},
		&events.DirectoryTracked{Directory: "second", Pool: "copy", Path: "/prod", History: "original"},
	}, more...) {
		s.Evolve(uint64(seq+1), fact)
	}
	return s
}

func followsVMs() events.Fact {
	return &events.PeerAdded{Pool: "copy", Peer: "self", RemotePool: "vms", SameSite: true, Direction: events.ReceiveOnly}
}

func TestSecondCopyIsNotPromoted(t *testing.T) {
	t.Parallel()
	demoted, gone := &events.DemotionRequested{Directory: "original"}, &events.DirectoryForgotten{Directory: "original"}
	for name, c := range map[string]struct {
		state *State
		id    events.DirectoryID
		may   bool
	}{
		"by way of other sites":     {twoPools(demoted), "second", false},
		"its original":              {twoPools(followsVMs(), demoted), "original", true},
		"of another history":        {twoPools(&events.ResyncRequested{Directory: "second", Number: 1, History: "other"}), "second", true},
		"without peer and original": {twoPools(followsVMs(), &events.PeerRemoved{Pool: "copy", Peer: "self"}, gone), "second", false},
	} {
		if err := newView(c.state, c.id, 0, "").checkPromotable(); (err == nil) != c.may {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestCopyKeepsOffItsOriginal(t *testing.T) {
	t.Parallel()
	for want, state := range map[string]*State{
		"n1": twoPools(followsVMs()), // there is no other
		"n2": twoPools(followsVMs(), &events.InstanceAdded{Node: "n2", Service: events.ServiceReplayer, Incarnation: "2"}),
		"":   twoPools(followsVMs(), &events.DirectoryMapped{Directory: "second", Node: "gone", Role: events.Slave, Epoch: 1}),
	} {
		if got := newView(state, "second", 0, "").choose(events.Slave); got != want {
			t.Errorf("it goes to %q, want %q", got, want)
		}
	}
}

func TestSiteTellsTheAddressesOfAllNodes(t *testing.T) {
	state, at := NewState(), events.InstantOf(time.Unix(1e9, 0))
	demand := func(own string, after time.Duration, want string) {
		t.Helper()
		if got := state.SiteAddress(own, at+events.Instant(after)); got != want || CheckURL(got) != nil {
			t.Errorf("at %s after %s: %q (%v), want %q", own, after, got, CheckURL(got), want)
		}
	}
	demand("nats://b:1", 0, "nats://b:1")
	for node, url := range map[string]string{"a": "nats://a:1", "b": "nats://b:1", "c": "nats://c:1,nats://a:1", "d": "nats://127.0.0.1:1", "e": "nats://u:xxxxx@e:1"} {
		state.Evolve(1, &events.InstanceAdded{Node: node, Service: events.ServiceJournal, Incarnation: "1", URL: url})
	}
	const all = "nats://a:1,nats://b:1,nats://c:1"
	demand("nats://a:1", 0, all)
	state.Evolve(2, &events.InstanceRemoved{Node: "c", Service: events.ServiceJournal, Incarnation: "1", At: at})
	demand("nats://b:1", time.Hour, all)
	demand("nats://b:1", addressRetention, "nats://a:1,nats://b:1")
	for _, bad := range []string{"nats://a:1,", "nats://a:1,nats://user:secret@b:1", "nats://a:1,http://b"} {
		if CheckURL(bad) == nil {
			t.Errorf("%q is taken", bad)
		}
	}
}

func TestSynchronousNeedsAnotherSite(t *testing.T) {
	on, off := true, false
	west := events.PeerAdded{Direction: events.SendOnly}
	for name, c := range map[string]struct {
		peer      events.PeerAdded
		disabled  bool
		was, want events.WhenAway
		request   api.JournalSetRequest
		refused   bool
	}{
		"waits by default":       {peer: west, request: api.JournalSetRequest{Synchronous: &on}, want: events.AwayWait},
		"keeps what was chosen":  {peer: west, was: events.AwayDegrade, request: api.JournalSetRequest{Synchronous: &on}, want: events.AwayDegrade},
		"another setting":        {peer: west, was: events.AwayWait, want: events.AwayWait},
		"ends in any case":       {disabled: true, was: events.AwayWait, request: api.JournalSetRequest{Synchronous: &off}},
		"degrades in any case":   {disabled: true, was: events.AwayWait, request: api.JournalSetRequest{WhenAway: events.AwayDegrade}, want: events.AwayDegrade},
		"is not synchronous":     {peer: west, request: api.JournalSetRequest{WhenAway: events.AwayWait}, refused: true},
		"mirroring is off":       {peer: west, disabled: true, request: api.JournalSetRequest{Synchronous: &on}, refused: true},
		"a pool of this site":    {peer: events.PeerAdded{Direction: events.SendOnly, SameSite: true}, request: api.JournalSetRequest{Synchronous: &on}, refused: true},
		"a peer that only sends": {peer: events.PeerAdded{Direction: events.ReceiveOnly}, request: api.JournalSetRequest{Synchronous: &on}, refused: true},
	} {
		p, d := &Pool{Mirroring: !c.disabled, Peers: map[string]events.PeerAdded{"beef": c.peer}}, &Directory{}
		d.Journal.Synchronous = c.was
		if got, err := p.SynchronousWith(d, c.request); (err != nil) != c.refused || err == nil && got != c.want {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
}
