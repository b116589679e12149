package host_test

import (
	"errors"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/host"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

const fencedID events.DirectoryID = "00112233aabbccdd"

func tokenOf(at *sitetest.Site, incarnation string, epoch uint64, ended chan string) *host.FencingToken {
	s := host.Service{Bus: at.Bus, Node: at.Node, Log: at.Log, Ended: ended}
	return s.FencingToken(events.Assignment{Operation: "1", Directory: fencedID, Node: "node", Incarnation: incarnation, Role: events.Slave, Epoch: epoch})
}

func clientRecord() events.PositionCommitted {
	return events.PositionCommitted{Directory: fencedID, Client: "east.node", Role: events.Slave, State: events.ClientConnected}
}

// lastWord returns what the log says of the client.
func lastWord(t *testing.T, at *sitetest.Site) *events.PositionCommitted {
	t.Helper()
	m, err := at.Bus.Last(t.Context(), events.StreamPositions, events.PositionSubject(fencedID, "east.node"))
	if errors.Is(err, bus.ErrNotFound) {
		return nil
	}
	if err != nil {
		t.Fatal(err)
	}
	fact, err := events.Unmarshal(m.Data)
	if err != nil {
		t.Fatal(err)
	}
	return fact.(*events.PositionCommitted)
}

// From the fence on the log refuses what the fenced holder says, however it was stopped in
// between, and takes what its successor does.
//
// It fails when a position is published without a condition.
func TestFenceRevokesToken(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	ended := make(chan string, 1)
	old := tokenOf(at, "1", 3, ended)
	if err := old.Announce(t.Context(), clientRecord()); err != nil {
		t.Fatal(err)
	}
	if said := lastWord(t, at); said.Incarnation != "1" || said.Epoch != 3 {
		t.Errorf("said %+v", said)
	}
	at.Fence(t, fencedID, 2) // of its predecessor, late
	if err := old.Announce(t.Context(), clientRecord()); err != nil || old.Over() {
		t.Fatalf("a fence of an earlier epoch ended it: %v", err)
	}
	at.Fence(t, fencedID, 3)
	if err := old.Announce(t.Context(), clientRecord()); !errors.Is(err, applier.ErrFenced) || fault.CodeOf(err) != fault.Fenced {
		t.Fatalf("a fenced holder was told %v", err)
	}
	if name := <-ended; name != "1" || !old.Over() {
		t.Errorf("told of %q, over %v", name, old.Over())
	}
	next := tokenOf(at, "2", 4, ended)
	if err := next.Announce(t.Context(), clientRecord()); err != nil {
		t.Fatal(err)
	}
	for _, err := range []error{old.Announce(t.Context(), clientRecord()), old.Check(t.Context()), tokenOf(at, "1", 3, ended).Check(t.Context())} {
		if !errors.Is(err, applier.ErrFenced) {
			t.Errorf("a fenced holder was told %v", err)
		}
	}
	if said := lastWord(t, at); said.Incarnation != "2" || said.Epoch != 4 {
		t.Errorf("said %+v", said)
	}
}

// A later assignment of the same holder is not covered by the fence of the one before.
func TestTokenIsRenewed(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	held := tokenOf(at, "1", 3, nil)
	if err := held.Check(t.Context()); err != nil {
		t.Fatal(err)
	}
	held.Renew(events.Assignment{Directory: fencedID, Incarnation: "1", Epoch: 4})
	held.Renew(events.Assignment{Directory: fencedID, Incarnation: "1", Epoch: 2}) // late
	at.Fence(t, fencedID, 3)
	if err := held.Announce(t.Context(), clientRecord()); err != nil {
		t.Fatal(err)
	}
	if said := lastWord(t, at); said.Epoch != 4 {
		t.Errorf("said %+v", said)
	}
}
