package overview

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestCopiesAreShown(t *testing.T) {
	line := func(name string) Line {
		return LineOf(api.Directory{Name: name, State: Mapped, Cluster: &api.Cluster{
			Masters: 3, Owner: "n1", Outcome: events.OutcomeNoQuorum, Reason: "too few",
			Nodes: []api.Member{
				{Node: "n1", Client: "east.n1", Role: events.Master, State: api.MemberSound},
				{Node: "n2", Client: "east.n2", Role: events.Master, State: api.MemberFaulty, Error: "full"},
				{Node: "n3", Client: "east.n3", Role: events.Master, State: api.MemberGone},
			},
		}}, &api.Status{Role: events.Master, Clients: []api.Client{{ID: "east.n1", Role: events.Master}, {ID: "east.n2", Role: events.Slave}}})
	}
	a := line("p/a")
	if len(a.Nodes) != 3 || a.Nodes[1].Role != events.Master || a.Nodes[2].State != events.ClientDisconnected || a.ShownQuorum() != "no_quorum 1/3" {
		t.Errorf("%+v, %s", a.Nodes, a.ShownQuorum())
	}
	var got []string
	for _, w := range Sum(append(a.Worries(), line("p/b").Worries()...)) {
		got = append(got, w.What+": "+w.Message)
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
		line := LineOf(api.Directory{Name: "p/a", State: Mapped, Cluster: &api.Cluster{
			Masters: masters, Owner: "n1", Outcome: events.OutcomeNoQuorum, Reason: "too few", Nodes: make([]api.Member, 2),
		}}, &api.Status{Role: events.Master})
		line.State, line.Error = "no_quorum", "too few"
		if all := line.Worries(); len(all) != 1 || !strings.HasSuffix(all[0].Do, want) {
			t.Errorf("%d masters: %+v", masters, all)
		}
	}
}

func TestHealthyOwnerIsNotReportedMissing(t *testing.T) {
	if (Reports{}).cover(api.Summary{Unusual: []api.Directory{{ID: "d", State: Mapped, Cluster: &api.Cluster{}}}}) {
		t.Error("a short status is believed, in which the directory would be held by nobody")
	}
}

func TestALogWithoutQuorumIsToldFirst(t *testing.T) {
	now := time.Now()
	m := Map{Site: api.Site{NoQuorum: true, Silent: []api.Instance{{Node: "n2", Since: events.InstantOf(now)}}}}
	if all := Sum(m.Worries(now)); len(all) != 2 || !strings.HasPrefix(all[0].Message, "it has no quorum") {
		t.Errorf("%+v", all)
	}
	if shown := (Mirror{Cluster: &api.Cluster{Masters: 3, Outcome: events.OutcomeNoQuorum}}).ShownQuorum(); shown != "no_quorum" {
		t.Errorf("its directories show %q", shown)
	}
}
