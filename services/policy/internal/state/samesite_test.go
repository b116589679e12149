package state

import (
	"testing"

	"tidemark/events"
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
