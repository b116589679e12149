package overview

import (
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func attended(a api.Attendance) Line {
	return RowOfStatus(api.Standing{Status: api.Status{Name: "vms/a", Role: events.Master, State: "ready", Attendance: a}})
}

func TestRecoveryNamesAwaitedClients(t *testing.T) {
	gap := &api.Gap{After: 9, FromRequest: 42}
	line := attended(api.Attendance{Recovery: &api.Recovery{
		SecondsLeft: 12, SecondsAtMost: 42, WaitingFor: []api.KnownClient{{ID: 7, Name: "host7", State: api.ClientRecovering, Gap: gap}},
	}})
	found := line.Worries()
	if len(found) != 1 || found[0].Rank != Busy || line.Well() || line.ShownState() != "ready, recovering" {
		t.Fatalf("%s: %+v", line.ShownState(), found)
	}
	for _, want := range []string{"12s more", "42s at most", "0000000000000007 (host7)", "requests from 42 after 0.9", "tidemark client evict vms/a"} {
		if !strings.Contains(found[0].Message+found[0].Do, want) {
			t.Errorf("%+v lacks %q", found[0], want)
		}
	}
}

func TestAbsentClientWarnsOnlyIfSomethingIsAtStake(t *testing.T) {
	for name, c := range map[string]struct {
		client api.KnownClient
		rank   Rank
		verb   string
	}{
		"away":               {api.KnownClient{State: api.ClientDelayed, SecondsAway: 9, Open: []api.OpenImage{{Image: "a", Mode: "write"}}}, Noted, "evict"},
		"away with a lease":  {api.KnownClient{State: api.ClientDelayed, SecondsAway: 9, Open: []api.OpenImage{{Image: "a", Mode: "lease"}}}, Lagging, "evict"},
		"missed a recovery":  {api.KnownClient{State: api.ClientDelayed, SecondsAway: 9, Gap: &api.Gap{}}, Lagging, "evict"},
		"stale":              {api.KnownClient{State: api.ClientStale, SecondsAway: 9}, Noted, "clear"},
		"evicted and away":   {api.KnownClient{State: api.ClientEvicted, SecondsAway: 9}, Noted, "clear"},
		"evicted and there":  {api.KnownClient{State: api.ClientEvicted}, Lagging, "clear"},
		"its writes refused": {api.KnownClient{State: api.ClientEvicted, SecondsAway: 9, Refused: 1}, Lagging, "clear"},
	} {
		c.client.ID = 7
		found := attended(api.Attendance{AbsentClients: []api.KnownClient{c.client}}).Worries()
		if len(found) != 1 || found[0].Rank != c.rank || found[0].Rank.Critical() || !strings.HasSuffix(found[0].Do, "client "+c.verb+" vms/a 0000000000000007") {
			t.Errorf("%s: %+v", name, found)
		}
	}
}

func TestClientsThatAreAlikeAreOneLine(t *testing.T) {
	var many []api.KnownClient
	for id := range events.ClientID(100) {
		many = append(many, api.KnownClient{ID: id, State: api.ClientDelayed})
	}
	found := attended(api.Attendance{AbsentClients: many}).Worries()
	if len(found) != 1 || !strings.HasPrefix(found[0].Message, "100 clients delayed") || !strings.HasSuffix(found[0].Message, "and 95 more") {
		t.Errorf("%+v", found)
	}
}
