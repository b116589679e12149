package overview

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

func TestCopiesAreShown(t *testing.T) {
	line := func(name string) Row {
		return RowOf(api.Directory{Name: name, State: Mapped, Cluster: &api.Cluster{
			Masters: 3, Owner: "n1", Outcome: events.OutcomeNoQuorum, Reason: "too few",
			Nodes: []api.Member{
				{Node: "n1", Follower: "east.n1", Role: events.Master, State: api.MemberHealthy},
				{Node: "n2", Follower: "east.n2", Role: events.Master, State: api.MemberFaulty, Error: "full"},
				{Node: "n3", Follower: "east.n3", Role: events.Master, State: api.MemberGone},
			},
		}}, &api.Status{Role: events.Master, Followers: []api.Follower{{ID: "east.n1", Role: events.Master}, {ID: "east.n2", Role: events.Slave}}})
	}
	a := line("p/a")
	if len(a.Nodes) != 3 || a.Nodes[1].Role != events.Master || a.Nodes[2].State != events.ClientDisconnected || a.ShownQuorum() != "no_quorum 1/3" {
		t.Errorf("%+v, %s", a.Nodes, a.ShownQuorum())
	}
	var got []string
	for _, w := range Merge(append(a.Warnings(), line("p/b").Warnings()...)) {
		got = append(got, w.What+": "+w.Message.String())
	}
	if want := []string{
		"p/a: no_quorum, so nothing is written: too few", "p/b: no_quorum, so nothing is written: too few",
		"p/a: its copy at node n2 is faulty: full", "n3: it is gone, and its copies are not updated", "p/b: its copy at node n2 is faulty: full",
	}; !reflect.DeepEqual(got, want) {
		t.Errorf("%q", got)
	}
}

func TestLostMastersAreToldOnceWithAWayOut(t *testing.T) {
	for masters, want := range map[int]string{1: "tidemark cluster remove n1", 2: "tidemark cluster set p/a --masters 1"} {
		line := RowOf(api.Directory{Name: "p/a", State: Mapped, Cluster: &api.Cluster{
			Masters: masters, Owner: "n1", Outcome: events.OutcomeNoQuorum, Reason: "too few", Nodes: make([]api.Member, 2),
		}}, &api.Status{Role: events.Master})
		line.State, line.Error = "no_quorum", "too few"
		if all := line.Warnings(); len(all) != 1 || !strings.HasSuffix(all[0].Do.String(), want) {
			t.Errorf("%d masters: %+v", masters, all)
		}
	}
}

func TestHealthyOwnerIsNotReportedMissing(t *testing.T) {
	if (Reports{}).covers(api.Summary{Unusual: []api.Directory{{ID: "d", State: Mapped, Cluster: &api.Cluster{}}}}) {
		t.Error("a short status is believed, in which the directory would be held by nobody")
	}
}

func TestALogWithoutQuorumIsToldFirst(t *testing.T) {
	now := time.Now()
	m := Map{Site: api.Site{NoQuorum: true, Silent: []api.Instance{{Node: "n2", Since: events.InstantOf(now)}}}}
	if all := Merge(m.Warnings(now)); len(all) != 2 || !strings.HasPrefix(all[0].Message.String(), "it has no quorum") {
		t.Errorf("%+v", all)
	}
	if shown := (Mirror{Cluster: &api.Cluster{Masters: 3, Outcome: events.OutcomeNoQuorum}}).ShownQuorum(); shown != "no_quorum" {
		t.Errorf("its directories show %q", shown)
	}
}

func attended(a api.ClientsStatus) Row {
	return RowOfStatus(api.ReportedStatus{Status: api.Status{Name: "vms/a", Role: events.Master, State: "ready", ClientsStatus: a}})
}

func TestRecoveryNamesAwaitedClients(t *testing.T) {
	gap := &api.Gap{After: 9, FromRequest: 42}
	line := attended(api.ClientsStatus{Recovery: &api.Recovery{
		SecondsLeft: 12, SecondsAtMost: 42, WaitingFor: []api.KnownClient{{ID: 7, Name: "host7", State: api.ClientRecovering, Gap: gap}},
	}})
	found := line.Warnings()
	if len(found) != 1 || found[0].Rank != condition.Busy || line.Healthy() || line.ShownState() != "ready, recovering" {
		t.Fatalf("%s: %+v", line.ShownState(), found)
	}
	for _, want := range []string{"12s more", "42s at most", "0000000000000007 (host7)", "requests from 42 after 0.9", "tidemark client evict vms/a"} {
		if !strings.Contains(found[0].Message.String()+found[0].Do.String(), want) {
			t.Errorf("%+v lacks %q", found[0], want)
		}
	}
}

func TestAbsentClientWarnsOnlyIfSomethingIsAtStake(t *testing.T) {
	for name, c := range map[string]struct {
		client api.KnownClient
		rank   condition.Rank
		verb   string
	}{
		"away":               {api.KnownClient{State: api.ClientDelayed, SecondsAway: 9, Open: []api.OpenImage{{Image: "a", Mode: "write"}}}, condition.Noted, "clear"},
		"away with a lease":  {api.KnownClient{State: api.ClientDelayed, SecondsAway: 9, Open: []api.OpenImage{{Image: "a", Mode: "lease"}}}, condition.Busy, "evict"},
		"with nothing open":  {api.KnownClient{State: api.ClientDelayed, SecondsAway: 9}, condition.Noted, "clear"},
		"missed a recovery":  {api.KnownClient{State: api.ClientDelayed, SecondsAway: 9, Gap: &api.Gap{}}, condition.Busy, "evict"},
		"stale":              {api.KnownClient{State: api.ClientStale, SecondsAway: 9}, condition.Noted, "clear"},
		"evicted and away":   {api.KnownClient{State: api.ClientEvicted, SecondsAway: 9}, condition.Noted, "clear"},
		"its writes refused": {api.KnownClient{State: api.ClientEvicted, SecondsAway: 9, Refused: 1}, condition.Lagging, "clear"},
	} {
		c.client.ID = 7
		found := attended(api.ClientsStatus{AbsentClients: []api.KnownClient{c.client}}).Warnings()
		if len(found) != 1 || found[0].Rank != c.rank || found[0].Rank.Critical() || !strings.HasSuffix(found[0].Do.String(), "client "+c.verb+" vms/a 0000000000000007") {
			t.Errorf("%s: %+v", name, found)
		}
	}
}

func TestClientsThatAreAlikeAreOneLine(t *testing.T) {
	var many []api.KnownClient
	for id := range events.ClientID(100) {
		many = append(many, api.KnownClient{ID: id, State: api.ClientDelayed})
	}
	found := attended(api.ClientsStatus{AbsentClients: many}).Warnings()
	if len(found) != 1 || !strings.HasPrefix(found[0].Message.String(), "100 clients delayed") || !strings.HasSuffix(found[0].Message.String(), "and 95 more") {
		t.Errorf("%+v", found)
	}
}

func TestRemovedNodeIsNotToBeStarted(t *testing.T) {
	row := Row{Mapping: Mapped, Mirror: Mirror{Directory: "vms/a", Cluster: &api.Cluster{Masters: 2, Slaves: 1, Owner: "n1", Reason: "n2 is gone", Nodes: []api.Member{
		{Node: "n1", Role: events.Master, State: api.MemberHealthy},
		{Node: "n2", Role: events.Master, State: api.MemberGone, Removed: true},
		{Node: "n3", Role: events.Slave, State: api.MemberHealthy},
	}}}}
	found := row.Warnings()
	for _, w := range found {
		if w.Do.String() != "add a node to the site, or ask for fewer copies: tidemark cluster set vms/a --masters 1 --slaves 1" {
			t.Errorf("%+v", w)
		}
	}
	if len(found) != 2 {
		t.Errorf("%+v", found)
	}
}

// To clear the client itself would end no guest's errors, and it would send its refused writes again.
func TestEvictedClientThatRunsHasItsImagesCleared(t *testing.T) {
	const advice = "restart its guests, or stop them, and accept the loss before they start again: tidemark client clear vms/a/x && tidemark client clear vms/a/y"
	for want, c := range map[string]api.KnownClient{
		"restart its guests": {},
		advice:               {EvictedFrom: []string{"x", "y"}},
		"look at the conflict image, then " + advice: {EvictedFrom: []string{"x", "y"}, Refused: 1},
	} {
		row := Row{Mirror: Mirror{Directory: "vms/a"}}
		c.State = api.ClientEvicted
		row.AbsentClients = []api.KnownClient{c}
		if got := row.clientWarnings(); len(got) != 1 || got[0].Rank != condition.Lagging || got[0].Do.String() != want {
			t.Errorf("want %q: %+v", want, got)
		}
	}
}

func TestSiteWithoutQuorumIsOfferedNoChange(t *testing.T) {
	for _, masters := range []int{1, 3} {
		row := RowOf(api.Directory{Name: "p/a", State: Mapped, Cluster: &api.Cluster{
			Masters: masters, Owner: "n1", Outcome: events.OutcomeNoQuorum, Reason: "too few",
			Nodes: []api.Member{{Node: "n1", State: api.MemberGone}, {Node: "n2", State: api.MemberGone, Removed: true}},
		}}, &api.Status{Role: events.Master})
		for _, noQuorum := range []bool{true, false} {
			all := Survey{Map: Map{Site: api.Site{NoQuorum: noQuorum}}, Rows: []Row{row}}.Warnings()
			offered := slices.ContainsFunc(all, func(w Warning) bool {
				return strings.Contains(w.Do.String(), "cluster set") || strings.Contains(w.Do.String(), "cluster remove")
			})
			if offered == noQuorum {
				t.Errorf("%d masters, no quorum %t: %+v", masters, noQuorum, all)
			}
		}
	}
}
