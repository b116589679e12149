package host_test

import (
	"context"
	"errors"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store/applier"
)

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
				if err := d.Tenure.Announce(t.Context(), clientRecord()); errors.Is(err, applier.ErrFenced) != (seat == wantFenced) || err != nil && seat != wantFenced {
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
			if got, err := rpc.Call[api.Status](t.Context(), at.Bus.Conn(), subject, api.Nothing{}); err != nil || got.Node != node {
				t.Fatalf("%s was answered by %q: %v", subject, got.Node, err)
			}
		}
	}
}
