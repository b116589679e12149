package overview

import (
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// What is wrong between sites is told with the site, the address and the reason; what is well, or comes here only,
// is not told of.
func TestPeerWarnings(t *testing.T) {
	now := time.Date(2026, 11, 20, 12, 0, 0, 0, time.UTC)
	contact := func(site string, r api.Reach) api.Contact {
		return api.Contact{Peer: "id-" + site, Site: site, URL: "nats://" + site, Reach: r}
	}
	ended := func(pool string, ago time.Duration) api.EndedPeer {
		return api.EndedPeer{Pool: pool, Peer: "id-east", Site: "east", At: events.InstantOf(now.Add(-ago))}
	}
	got := PeerWorries(api.Contacts{
		Peers: []api.Contact{
			contact("well", api.Reach{State: api.Reachable, Failures: 3, Recoveries: 3}),
			contact("tried", api.Reach{State: api.ContactUnknown, Error: "refused"}),
			contact("sink", api.Reach{State: api.ReceivesOnly}),
			contact("away", api.Reach{State: api.Unreachable, Error: "refused"}),
			contact("moved", api.Reach{State: api.Reachable, Error: "it says that it is elsewhere"}),
			contact("back", api.Reach{State: api.Reachable, BackURL: "nats://here", BackError: "timeout"}),
			contact("stranger", api.Reach{State: api.Reachable, BackError: "no peer"}),
		},
		Ended: []api.EndedPeer{ended("vms", time.Hour), ended("old", SilenceTold)},
	}, now)
	want := []struct{ what, says, do string }{
		{"site away", "nats://away: refused", "--advertise"},
		{"site moved", "elsewhere", "--advertise"},
		{"site back", "cannot reach this site at nats://here", "--advertise"},
		{"site stranger", "no peer", "import a new token"},
		{"pool vms", "site east ended", "mirror peer remove vms east"},
	}
	if len(got) != len(want) {
		t.Fatalf("%+v", got)
	}
	for i, w := range want {
		if got[i].What != w.what || !strings.Contains(got[i].Message, w.says) || !strings.Contains(got[i].Do, w.do) {
			t.Errorf("%+v, want %+v", got[i], w)
		}
	}
}
