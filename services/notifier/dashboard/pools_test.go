package dashboard

import (
	"errors"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestPeersSideOfAPool(t *testing.T) {
	s, heard := NewState(noon()), snapshot(at(0), replica("vms/a"), replica("vms/b", owned), replica("vms/drill", owned))
	heard.Map.Directories = []api.Directory{{Pool: "vms", Name: "vms/a"}, {Pool: "vms", Name: "vms/b"}, {Pool: "vms", Name: "vms/drill", DrillSince: 1}}
	s.ApplySnapshot(heard)
	expect := func(seconds int, want string) {
		t.Helper()
		side := s.Page(Query{Pool: "vms"}, at(seconds)).PoolRows[0].Sides[1]
		got := side.Holds + "|" + side.Note
		for _, d := range side.Differences {
			got += "|" + d.Text + " " + d.More
		}
		if got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
	expect(0, "not known|it is being asked")
	s.ApplyListings("vms", nil, nil, at(0))
	expect(0, "not known|it gave no address at which to ask it")
	s.ApplyListings("vms", []api.PeerListing{{Directories: []api.PeerDirectory{{Name: "vms/a", Role: events.Master}, {Name: "vms/new", Role: events.Master}}}}, nil, at(1))
	s.ApplyListings("web", nil, errors.New("of another pool"), at(1))
	expect(2, "2 primaries||1 only there vms/new|1 not there vms/b")
	expect(600, "had 1 primary|of the directories here; it is being asked")
	s.ApplyListings("vms", []api.PeerListing{{Error: "refused"}}, nil, at(3))
	s.ApplySnapshot(heard)
	expect(4, "had 1 primary|of the directories here; it does not answer")
	s.ApplySnapshot(snapshot(at(4), replica("vms/b", owned)))
	expect(4, "had 2 primaries|at 12:00:01; it does not answer")
}

// A replaced primary answers, although it does not follow.
func TestReplacedPeer(t *testing.T) {
	replaces := func(s *api.Status) { s.Replaces = &api.Replacement{Site: "west", Sides: &api.Split{}} }
	s, heard := NewState(noon()), snapshot(at(0), replica("vms/a", replicaAtWest(api.ReplicaSilent, 60), replaces))
	heard.Details.Contacts.Peers = []api.Contact{{Site: "west", State: api.Reachable}}
	s.ApplySnapshot(heard)
	s.ApplyListings("vms", []api.PeerListing{{Directories: []api.PeerDirectory{{Name: "vms/a", Role: events.Master}}}}, nil, at(0))
	if side := s.Page(Query{}, at(0)).PoolRows[0].Sides[1]; side.Holds != "1 replaced primary" || side.State.Text != "reachable" {
		t.Errorf("%+v", side)
	}
}
