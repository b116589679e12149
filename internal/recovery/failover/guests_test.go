package failover

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestGatewayOfAStoppingGuestNeedNotFollow(t *testing.T) {
	p := &pair{name: events.DirectoryName{Pool: "vms", Path: "/a"}, here: replica(), there: primary(), peer: peerNamed("west")}
	p.there.status.Contents.Gateways = []api.ClientSummary{{State: api.ClientConnected, Images: 1, OneSite: true}}
	names := []events.DirectoryName{p.name}
	for want, g := range map[Step]guests{
		Blocked: {},
		Switch:  {toStop: names},
		Wait:    {toStop: names, caughtUp: true},
		Skip:    {toStop: names, caughtUp: true, staying: map[events.DirectoryName]string{p.name: "it runs"}},
	} {
		if got := (Goal{guests: g}).decide(p); got.step != want {
			t.Errorf("%+v: got %+v, want %s", g, got, want)
		}
	}
}

func TestStartedGuestIsNotToBeStartedElsewhere(t *testing.T) {
	m, r := &Move{Scope: pool}, Report{Scope: pool.String()}
	for _, name := range []string{"vms/a", "vms/b"} {
		m.leaveForGuests(&task{}, Outcome{Directory: name, Gateways: []Gateway{{Name: "lost"}}, ConflictImages: []string{"c"}}, &r.Left)
	}
	for i, name := range []string{"vms/a", "vms/b"} {
		if r.GuestStarted(name); len(r.Left) != 2-i {
			t.Errorf("after %s: %v", name, r.Left)
		}
	}
}
