package journal

import (
	"slices"
	"testing"

	"tidemark/events"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// A former primary is awaited until a node of its site follows, whichever that is; one whose site may not
// follow, or is no peer, never.
func TestFormerPrimaryIsAwaited(t *testing.T) {
	t.Parallel()
	at, s, d, _ := owning(t, 8<<20)
	for site, direction := range map[string]events.Direction{"west": events.ReceiveAndSend, "north": events.ReceiveOnly} {
		wantNil(t, s.clients.Peers.Evolve(0, &events.PeerAdded{Pool: d.dir.Name.Pool, Peer: site + "-uuid", Site: site, Direction: direction}))
	}
	mark := d.opened.Tail.Marks().Logged
	for _, site := range []string{"west-uuid", "north-uuid", "unknown", at.Node.Site.UUID} {
		last := &events.TagClaimed{Site: site, Node: "n1"}
		wantNil(t, s.clients.AwaitReturn(t.Context(), at.Bus, d.dir.ID, d.dir.Name.Pool, last, mark, 0))
	}
	want := func(names ...string) {
		t.Helper()
		var got []string
		for _, f := range s.clients.Others(d.dir.ID) {
			got = append(got, f.Client)
		}
		if !slices.Equal(got, names) {
			t.Fatalf("clients %v, want %v", got, names)
		}
	}
	want("west.n1")
	gate := host.Gate{Service: s.shared, Tail: d.opened.Tail}
	wantNil(t, gate.Register(t.Context(), client(d, "west.n2", "west-uuid", mark)))
	want("west.n2")
	wantNil(t, gate.Register(t.Context(), client(d, "west.n3", "west-uuid", mark))) // both follow
	want("west.n2", "west.n3")
}

// A former primary that was away for longer than a follower may be still follows when it is back, as long as
// the journal has what it needs.
func TestFormerPrimaryReturnsBeyondTheLimits(t *testing.T) {
	t.Parallel()
	at, s, d, _ := owning(t, 8<<20)
	wantNil(t, s.clients.Peers.Evolve(0, &events.MirrorEnabled{Pool: d.dir.Name.Pool}))
	wantNil(t, s.clients.Peers.Evolve(0, &events.PeerAdded{Pool: d.dir.Name.Pool, Peer: "west-uuid", Site: "west"}))
	mark := d.opened.Tail.Marks().Logged
	last := &events.TagClaimed{Site: "west-uuid", Node: "n1"}
	wantNil(t, s.clients.AwaitReturn(t.Context(), at.Bus, d.dir.ID, d.dir.Name.Pool, last, mark, 0))
	for _, f := range s.clients.Others(d.dir.ID) {
		wantNil(t, newLagMonitor(d.opened).act(t.Context(), f, lagDisconnect, "it was away"))
	}
	if left := s.clients.Others(d.dir.ID); len(left) > 0 {
		t.Errorf("the journal still waits for %v", left)
	}
	begun, err := rpc.Call[host.SyncBeginReply](t.Context(), at.Bus.Conn(), api.HostSubject(d.dir.ID, api.SyncBegin),
		api.SyncBeginRequest{Client: "west.n1", Site: "west-uuid", Mark: mark})
	wantNil(t, err)
	if begun.Disconnected {
		t.Error("it is not let in")
	}
}
