package overview

import (
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

// A service that fell silent is told of for a week, and dead letters for as long as they are there.
func TestSiteWarnings(t *testing.T) {
	now := time.Date(2026, 11, 20, 12, 0, 0, 0, time.UTC)
	ago := func(d time.Duration) events.Instant { return events.InstantOf(now.Add(-d)) }
	m := Map{
		Site: api.Site{Silent: []api.Instance{
			{Node: "n1", Service: "replayer", Since: ago(time.Minute)},
			{Node: "n2", Service: "replayer", Since: ago(8 * 24 * time.Hour)},
		}},
		Webhooks: []api.Webhook{
			{Webhook: "a", Host: "a.example", Configured: true, Dead: 2},
			{Webhook: "b", Host: "b.example", Configured: true},
			{Webhook: "c", Host: "c.example", Dead: 1},
		},
	}
	want := []Warning{
		Recorded(condition.NodeSilent, "n1", "its replayer service fell silent", "look at the host; when it is back it rejoins by itself"),
		Recorded(condition.DeadLetters,
			"webhook a.example", prose.Read("2 notes could not be delivered: tidemark webhook dead list"),
			prose.Read("fix the receiver, then: tidemark webhook dead retry --all")),
		Recorded(condition.DeadLetters,
			"webhook c.example", prose.Read("1 note could not be delivered: tidemark webhook dead list"),
			prose.Read("name it again with serve --webhook, then: tidemark webhook dead retry --all, or drop them: tidemark webhook dead discard --all")),
	}
	if got := m.Warnings(now); !slices.EqualFunc(got, want, func(a, b Warning) bool { return a.Attention == b.Attention }) {
		t.Errorf("%+v", got)
	}
}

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
	got := PeerWarnings(api.Contacts{
		Peers: []api.Contact{
			contact("well", api.Reach{State: api.Reachable, Failures: 3, Recoveries: 3}),
			contact("tried", api.Reach{State: api.ContactUnknown, Error: "refused"}),
			contact("sink", api.Reach{State: api.ReceivesOnly}),
			contact("away", api.Reach{State: api.Unreachable, Error: "refused"}),
			contact("moved", api.Reach{State: api.Reachable, Error: "it says that it is elsewhere"}),
			contact("back", api.Reach{State: api.Reachable, BackURL: "nats://here", BackError: "timeout"}),
			contact("stranger", api.Reach{State: api.Reachable, BackError: "no peer"}),
		},
		Ended: []api.EndedPeer{ended("vms", time.Hour), ended("old", SilenceRetention)},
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
		if got[i].What != w.what || !strings.Contains(got[i].Message.String(), w.says) || !strings.Contains(got[i].Do.String(), w.do) {
			t.Errorf("%+v, want %+v", got[i], w)
		}
	}
}

func TestOnlyStuckSoftWritesAreAWorry(t *testing.T) {
	found := Reports{SoftLogs: []api.SoftLog{
		{Node: "n1", Writes: 3},
		{Node: "n2", Unknown: true},
		{Node: "n3", Name: "vms/db", Writes: 2, Bytes: 1 << 20, Error: "no owner"},
		{Node: "n4", Folder: "/data/soft/d", Unknown: true, Error: "damaged"},
	}}.Warnings()
	if len(found) != 2 || found[0].What != "vms/db" || !strings.Contains(found[0].Message.String(), "n3 cannot deliver what only it has (1MiB, writes: 2): no owner") ||
		found[1].What != "n4" || !strings.Contains(found[1].Message.String(), "cannot be opened: damaged") || !strings.Contains(found[1].Do.String(), "/data/soft/d") {
		t.Errorf("%+v", found)
	}
}
