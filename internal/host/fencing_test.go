package host_test

import (
	"context"
	"errors"
	"path/filepath"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

const fencedID events.DirectoryID = "00112233aabbccdd"

func tokenOf(at *sitetest.Site, incarnation string, epoch uint64, ended chan string) *host.FencingToken {
	s := host.Service{Bus: at.Bus, Node: at.Node, Log: at.Log, Ended: ended}
	return s.FencingToken(events.Assignment{Operation: "1", Directory: fencedID, Node: "node", Incarnation: incarnation, Role: events.Slave, Epoch: epoch})
}

func followerRecord() events.PositionCommitted {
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
	if err := old.Announce(t.Context(), followerRecord()); err != nil {
		t.Fatal(err)
	}
	if said := lastWord(t, at); said.Incarnation != "1" || said.Epoch != 3 {
		t.Errorf("said %+v", said)
	}
	at.Fence(t, fencedID, 2) // of its predecessor, late
	if err := old.Announce(t.Context(), followerRecord()); err != nil || old.Revoked() {
		t.Fatalf("a fence of an earlier epoch ended it: %v", err)
	}
	at.Fence(t, fencedID, 3)
	if err := old.Announce(t.Context(), followerRecord()); !errors.Is(err, applier.ErrFenced) || fault.CodeOf(err) != fault.Fenced {
		t.Fatalf("a fenced holder was told %v", err)
	}
	if name := <-ended; name != "1" || !old.Revoked() {
		t.Errorf("told of %q, over %v", name, old.Revoked())
	}
	next := tokenOf(at, "2", 4, ended)
	if err := next.Announce(t.Context(), followerRecord()); err != nil {
		t.Fatal(err)
	}
	for _, err := range []error{old.Announce(t.Context(), followerRecord()), old.Check(t.Context()), tokenOf(at, "1", 3, ended).Check(t.Context())} {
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
	if err := held.Announce(t.Context(), followerRecord()); err != nil {
		t.Fatal(err)
	}
	if said := lastWord(t, at); said.Epoch != 4 {
		t.Errorf("said %+v", said)
	}
}

// A node that was fenced since it opened its copy does not drop the journal, which its successor
// writes by now; one that holds the directory does, once.
func TestFencedNodeDropsNoJournal(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	s := events.Stream{Name: events.JournalStream(events.DirectoryName{Pool: "vms", Path: "/prod"}, fencedID), Subjects: []string{"tidemark.journal.east.x.>"}}
	log, err := at.Bus.OpenLog(t.Context(), s)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := log.Append(t.Context(), "tidemark.journal.east.x.entries", []byte("its successor's"), 0); err != nil {
		t.Fatal(err)
	}
	copied, err := store.Create(vfs.OS(), filepath.Join(sitetest.Folder(t), "copy"), store.Identity{Directory: fencedID, History: "h"})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = copied.Close() }()
	if err := copied.BecomeReplacement(1, ""); err != nil {
		t.Fatal(err)
	}
	held, next := tokenOf(at, "1", 3, nil), tokenOf(at, "2", 4, nil)
	if err := held.Check(t.Context()); err != nil {
		t.Fatal(err)
	}
	at.Fence(t, fencedID, 3)
	if _, err := held.OpenJournal(t.Context(), copied, s); !errors.Is(err, applier.ErrFenced) || !copied.NewJournal() {
		t.Errorf("a fenced node: %v", err)
	}
	if state, err := log.State(t.Context()); err != nil || state.Last != 1 {
		t.Errorf("the journal ends at %d, %v", state.Last, err)
	}
	for range 2 {
		log, err = next.OpenJournal(t.Context(), copied, s)
		if err != nil || copied.NewJournal() {
			t.Fatalf("its successor: %v", err)
		}
		state, err := log.State(t.Context())
		if err != nil || state.First <= state.Last && state.Last != 1 {
			t.Errorf("the new journal: %+v, %v", state, err)
		}
		if state.Last == 0 {
			_, err = log.Append(t.Context(), "tidemark.journal.east.x.entries", []byte("kept"), 0)
		}
		if err != nil {
			t.Error(err)
		}
	}
	if m, err := log.Get(t.Context(), 1); err != nil || string(m.Data) != "kept" {
		t.Errorf("the second opening left %q, %v", m.Data, err)
	}
}

// seated returns one directory as its owner and two copies hold it. The later a holder, the lower its epoch.
func seated(at *sitetest.Site) map[events.SeatID]*host.Directory {
	all := map[events.SeatID]*host.Directory{}
	for i, node := range []string{"a", "holder", "ü.b"} {
		a := events.Assignment{Directory: fencedID, Node: node, Role: events.Slave, Epoch: uint64(3 - i), Copy: i > 0}
		all[a.Seat()] = host.NewDirectory(host.NewService("test", at.Bus, at.Node, nil, at.Log), &events.AcquireRequested{Assignment: a})
	}
	return all
}

func TestFenceEndsOneSeat(t *testing.T) {
	t.Parallel()
	for _, node := range []string{"", "holder", "ü.b"} {
		fenced := events.SeatID{Directory: fencedID, Node: node}
		at := sitetest.Start(t, "east")
		all := seated(at)
		announce := func(wantFenced events.SeatID) {
			for seat, d := range all {
				if err := d.Token.Announce(t.Context(), followerRecord()); errors.Is(err, applier.ErrFenced) != (seat == wantFenced) || err != nil && seat != wantFenced {
					t.Errorf("%q is fenced, and %s was told %v", wantFenced.Token(), seat.Token(), err)
				}
			}
		}
		announce(events.SeatID{})
		if _, err := at.Bus.Publish(t.Context(), events.StreamPositions, &events.PositionsFenced{Directory: fencedID, Node: fenced.Node, Epoch: 3}); err != nil {
			t.Fatal(err)
		}
		announce(fenced)
	}
}

func TestEachSeatAnswersForItself(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	all := seated(at)
	for seat, d := range all {
		stop, err := d.ServeStatus(t.Context(), func(context.Context) (api.Status, error) { return api.Status{Node: seat.Node}, nil })
		if err != nil {
			t.Fatal(err)
		}
		defer stop()
	}
	subjects := map[string]string{"tidemark.api.holder." + string(fencedID) + ".status": ""}
	for seat := range all {
		subjects[api.SeatSubject(seat, api.DirectoryStatus)] = seat.Node
	}
	if len(subjects) != len(all) {
		t.Errorf("the subjects are %v", subjects)
	}
	for range 20 { // a shared subject goes to any of them
		for subject, node := range subjects {
			var got api.Status
			if err := rpc.Call(t.Context(), at.Bus.Conn(), subject, api.Nothing{}, &got, rpc.Options{}); err != nil || got.Node != node {
				t.Fatalf("%s was answered by %q: %v", subject, got.Node, err)
			}
		}
	}
}
