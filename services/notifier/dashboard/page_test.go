package dashboard

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

// lines returns a table's rows as text.
func lines(t Table) (all []string) {
	for _, r := range t.Rows {
		var cells []string
		for _, c := range r.Cells {
			cells = append(cells, strings.Join(strings.Fields(fmt.Sprint(c.Mark, " ", c.Text, " ", c.More)), " "))
		}
		all = append(all, strings.Join(cells, " | "))
	}
	return all
}

func expectLines(t *testing.T, table Table, want ...string) {
	t.Helper()
	if got := lines(table); !slices.Equal(got, want) {
		t.Errorf("%s:\n%s\nwant\n%s", table.Title, strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

func conditionsOf(f Frame) (all []condition.Name) {
	for _, c := range f.Concerns {
		all = append(all, c.Condition)
	}
	return all
}

// replicaAtWest makes a primary with a replica in a state.
func replicaAtWest(state api.ReplicaState, silentFor float64) func(*api.Status) {
	return func(s *api.Status) {
		owned(s)
		s.Mirrored, s.Replicas = true, []api.Replica{{Site: "west", State: state, SilentFor: silentFor}}
	}
}

func primaryUnheard(s *api.Status) {
	s.State, s.Outage, s.Lag.SilentFor = overview.Stalled, &api.Outage{Site: "west", Since: instant(-70)}, 70
}

// A peer looks healthy only if neither policy nor any directory knows better.
func TestPeerState(t *testing.T) {
	reachable := api.Reach{State: api.Reachable, StateSince: instant(-60)}
	for want, c := range map[string]struct {
		reach api.Reach
		row   overview.Row
	}{
		"good reachable since 11:59:00":             {reachable, replica("vms/a")},
		"alarm unreachable since 11:59:30":          {api.Reach{State: api.Unreachable, StateSince: instant(-30)}, replica("vms/a")},
		"alarm unheard 1 directory, for 11 min":     {reachable, replica("vms/a", replicaAtWest(api.ReplicaSilent, 660))},
		"alarm unheard 1 directory, for 1 min 10 s": {api.Reach{}, replica("vms/a", primaryUnheard)},
		"alarm cannot reach this site":              {api.Reach{State: api.Reachable, BackError: "refused"}, replica("vms/a")},
		"alarm disconnected 1 replica":              {reachable, replica("vms/a", replicaAtWest(api.ReplicaDisconnected, 0))},
		"warning lagging 1 replica":                 {reachable, replica("vms/a", replicaAtWest(api.ReplicaLagging, 0))},
		"good following":                            {api.Reach{State: api.ReceivesOnly}, replica("vms/a", replicaAtWest(api.ReplicaFollowing, 0))},
		"unknown not known":                         {api.Reach{State: api.ReceivesOnly}, replica("vms/a", owned)},
	} {
		s, heard := NewState(noon()), snapshot(at(0), c.row)
		heard.Details.Contacts.Peers = []api.Contact{{Site: "west", Pools: []string{"vms"}, Reach: c.reach}}
		s.ApplySnapshot(heard)
		state := s.Page(Query{Pool: "vms"}, at(0)).PoolRows[0].Sides[1].State
		if got := strings.TrimSpace(fmt.Sprint(state.Mark, " ", state.Text, " ", state.More)); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

// Every condition that holds is listed, however many worse things there are.
func TestNoConditionIsLeftOut(t *testing.T) {
	s, heard := NewState(noon()), snapshot(at(0), replica("vms/late", lagging), replica("vms/a", failing))
	for i := range 2 * concernsMax {
		heard.Map.Site.Silent = append(heard.Map.Site.Silent, api.Instance{Node: fmt.Sprint("m", i), Service: "journal", Since: instant(0)})
	}
	heard.Map.Site.NoQuorum = true
	s.ApplySnapshot(heard)
	p := s.Page(Query{}, at(1))
	for _, w := range heard.Warnings() {
		if !slices.Contains(conditionsOf(p.Frame), w.Condition) {
			t.Errorf("%s is not among %s", w.Condition, conditionsOf(p.Frame))
		}
	}
	if len(p.Concerns) != concernsMax || p.MoreConcerns != len(heard.Warnings())-concernsMax {
		t.Errorf("%d concerns and %d more", len(p.Concerns), p.MoreConcerns)
	}
}

// A failed poll is a condition too, and old data marks nothing as good.
func TestFailedPoll(t *testing.T) {
	s := NewState(noon())
	if got := conditionsOf(s.Page(Query{}, at(0)).Frame); got != nil {
		t.Errorf("before the first poll: %s", got)
	}
	s.ApplySnapshot(snapshot(at(0), replica("vms/a"), replica("vms/b", lagging)))
	s.ApplyFailure(at(5), "no policy service answers")
	p := s.Page(Query{}, at(9))
	if got := conditionsOf(p.Frame); !slices.Equal(got, []condition.Name{condition.MonitoringBlind, condition.ReplicaLagging}) {
		t.Errorf("conditions %s", got)
	}
	if p.Rows[1].Level != Unknown || p.Nodes.Rows[0].Level != Unknown {
		t.Errorf("a directory is %s, a node %s", p.Rows[1].Level, p.Nodes.Rows[0].Level)
	}
}

func TestOverviewSumsDirectoriesUp(t *testing.T) {
	job := func(s *api.Status) {
		s.Jobs = []api.Job{{Name: "vms/b/disk", Type: events.JobFlatten, State: events.JobIsRunning, Cur: 1 << 20, End: 4 << 20, Bandwidth: 1 << 10}}
	}
	heard := snapshot(at(0), replica("vms/a", owned), replica("vms/b", owned, job), replica("vms/c"))
	heard.Reports.Statuses["vms/a"].Contents.Gateways = []api.ClientSummary{{ID: 1, Name: "kvm1", State: api.ClientConnected, Images: 2}}
	heard.Reports.Statuses["vms/b"].Contents.Gateways = []api.ClientSummary{{ID: 1, Name: "kvm1", State: api.ClientDelayed, Images: 1}}
	heard.Reports.Statuses["vms/c"] = api.ReportedStatus{} // its host has counted nothing yet
	heard.Reports.Disks = map[string]api.Disk{"n1": {TotalBytes: 100 << 30, FreeBytes: 4 << 30, FullIn: 7200}}
	s := NewState(noon())
	s.ApplySnapshot(heard)
	var used api.Space
	used.Add(api.Space{ImageBytes: 3 << 30, JournalBytes: 1 << 30})
	s.ApplyUsage(overview.Usage{
		Nodes:       []overview.NodeUsage{{Node: "n1", Space: used}},
		Directories: []overview.DirectoryUsage{{Directory: "vms/a", Space: used}},
	}, at(0))
	s.ApplyUsage(overview.Usage{Nodes: []overview.NodeUsage{{Node: "n1", Error: "no answer"}}}, at(1))
	p := s.Page(Query{}, at(2))
	expectLines(t, p.Gateways, "kvm1 | warning delayed | vms/b and 1 more | 3")
	expectLines(t, p.Jobs, "vms/b/disk flatten | good running at most 1 KiB/s | 25% 1 MiB of 4 MiB")
	expectLines(t, p.Nodes, "n1 journal, replayer | good alive since 10:58:20 | 3 | 4 GiB full in 2 h")
	for _, want := range []Figure{{"Images", "4", "1 directory not counted", ""}, {"Free space", "4 GiB", "full in 2 h", Alarm}} {
		if !slices.Contains(p.Figures, want) && p.Trends.Graphs[2].Figure != want {
			t.Errorf("%v is not among %v", want, p.Figures)
		}
	}
	if a, c := p.Rows[0], p.Rows[2]; a.Images != "2" || a.Space != "4 GiB" || c.Images != none || c.Space != none {
		t.Errorf("rows %+v and %+v", a, c)
	}
	if got := p.Space.Shares[3]; got != (Share{"journals", "1 GiB", "75.00", "25.00"}) || !p.Space.At.At.Equal(at(0)) {
		t.Errorf("space %+v", p.Space)
	}
}

func TestEvents(t *testing.T) {
	s := NewState(noon())
	s.ApplySnapshot(snapshot(at(0), replica("vms/a"), replica("vms/a/b")))
	for range eventsMax {
		s.ApplyEvent(events.LifecycleNoted{Pool: "vms", Path: "/gone", What: events.Removed})
	}
	s.ApplyEvent(events.LifecycleNoted{Pool: "vms", Path: "/a", What: "of_a_later_release", With: "disk", Detail: "why", At: instant(-24 * 3600)})
	s.ApplyEvent(events.LifecycleNoted{Pool: "vms", Path: "/a/b", What: events.Opened})
	if len(s.recent) != eventsMax {
		t.Errorf("%d events are retained", len(s.recent))
	}
	if all := s.Page(Query{}, at(0)).Events; all[0].Link != "/directory?name=vms/a/b" || all[2].Link != "" {
		t.Errorf("links %q and %q", all[0].Link, all[2].Link)
	}
	own := s.DirectoryPage("vms/a", at(0)).Events
	if len(own) != 1 || own[0].What != "of a later release" || own[0].Detail != "disk, why" || own[0].When.Clock() != "2027-01-14 12:00:00" {
		t.Errorf("a directory's events: %+v", own)
	}
}

func TestEventsOfConditions(t *testing.T) {
	s := NewState(noon())
	note := &events.ConditionNote{Name: string(condition.ReplicaUnheard), Subject: "site west", Message: "has not been heard", Do: "look"}
	for _, what := range []events.Lifecycle{events.ConditionBegan, events.ConditionEnded} {
		s.ApplyEvent(events.LifecycleNoted{What: what, Node: "n1", With: note.Name, Condition: note, Detail: "a long text", At: instant(0)})
	}
	when := timestamp(instant(0).Time(), at(0))
	want := []EventRow{
		{When: when, Level: Good, What: "ended: replica unheard", Of: "site west"},
		{When: when, Level: Alarm, What: "replica unheard", Of: "site west", Detail: "has not been heard"},
	}
	if got := s.Page(Query{}, at(0)).Events; !slices.Equal(got, want) {
		t.Errorf("%+v", got)
	}
}

// A connected gateway does not look healthy while one of its guests gets errors.
func TestPartlyEvictedGateway(t *testing.T) {
	heard := snapshot(at(0), replica("vms/a", owned, func(s *api.Status) { s.Evictions = []api.Eviction{{Image: "disk", Client: 1}} }))
	heard.Reports.Statuses["vms/a"].Contents.Gateways = []api.ClientSummary{{ID: 1, Name: "kvm1", State: api.ClientConnected, Images: 1}}
	s := NewState(noon())
	s.ApplySnapshot(heard)
	expectLines(t, s.Page(Query{}, at(0)).Gateways, "kvm1 | warning partly evicted | vms/a | 1")
}

// At a site that requires a key, a pasted command must keep the reader's context.
func TestCommandsNameTheSite(t *testing.T) {
	for keys, want := range map[bool]string{false: "tidemark --nats-url nats://127.0.0.1:4222 status", true: "tidemark --only-at east status"} {
		s, heard := NewState(noon()), snapshot(at(0))
		heard.URL, heard.Map.Site.Endpoint.Auth = "nats://127.0.0.1:4222", keys
		if s.ApplySnapshot(heard); s.command("status") != want {
			t.Errorf("%q, want %q", s.command("status"), want)
		}
	}
}

// Waiting for a dead node is no work, so a small site is polled as often as before.
func TestPollCost(t *testing.T) {
	if got := pollDelay(pollCost(pollTimeout, 20), true); got != pollInterval {
		t.Errorf("a small site is polled after %s", got)
	}
	if got := pollDelay(pollCost(time.Second, 10_000), true); got != watchedFactor*time.Second {
		t.Errorf("a large site is polled after %s", got)
	}
}
