package overview

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

func stalledBy(site, directory string, since time.Time) Row {
	return RowOfStatus(api.ReportedStatus{Status: api.Status{
		Name: directory, Role: events.Slave, State: Stalled, Error: "silent", LastPrimary: "east",
		Lag: api.Lag{Seconds: 60, SilentFor: 60}, Outage: &api.Outage{Site: site, Since: events.InstantOf(since)},
	}})
}

func primaryWith(directory string, replicas ...api.Replica) Row {
	return RowOfStatus(api.ReportedStatus{Status: api.Status{
		Name: directory, Role: events.Master, State: "ready", Replication: api.Replication{Mirrored: true, Replicas: replicas},
	}})
}

func TestDeadSiteIsOneLine(t *testing.T) {
	now := time.Date(2026, 11, 20, 12, 1, 0, 0, time.UTC)
	rows := []Row{primaryWith("vms/own", api.Replica{Site: "east", State: api.ReplicaSilent, Lag: api.Lag{SilentFor: 62}})}
	for i := range 5 {
		rows = append(rows, stalledBy("east", fmt.Sprint("vms/d", i), now.Add(-time.Minute)))
	}
	contacts := api.Contacts{Peers: []api.Contact{{Site: "east", Reach: api.Reach{State: api.Unreachable}}}}
	got := SharedWarnings(rows, Map{Pools: []api.Pool{{Pool: "vms", Directories: 6}}}, contacts, now)
	for _, d := range rows {
		if got = append(got, d.Warnings()...); d.Healthy() {
			t.Errorf("%s is well", d.Directory)
		}
	}
	want := Recorded(condition.ReplicaStalled,
		"site east",
		"has not been heard for 1m0s, since 2026-11-20T12:00:00Z; its replica does not follow vms/own; stalled here: vms/d0, vms/d1, vms/d2 and 2 more",
		prose.Read("check the site and the link to it, or fail over if it is gone for good: tidemark failover --force vms"))
	if len(got) != 1 || got[0].Attention != want.Attention {
		t.Errorf("%+v", got)
	}
}

// The advice promotes nothing whose primary may live, and nothing that cannot be promoted.
func TestTakeOverNamesOnlyWhatTheSiteOwned(t *testing.T) {
	of := func(directory string) Row { return stalledBy("east", directory, time.Time{}) }
	incomplete, relayed := of("vms/new"), of("vms/far")
	incomplete.Unpromotable, relayed.Primary = true, "north"
	for name, c := range map[string]struct {
		lines []Row
		want  string
	}{
		"the whole pool":            {[]Row{of("vms/a"), of("vms/b"), of("vms/c")}, "vms"},
		"another directory is well": {[]Row{of("vms/a"), of("vms/b")}, "vms/a && vms/b"},
		"one is incomplete":         {[]Row{of("vms/a"), of("vms/b"), incomplete}, "vms/a && vms/b"},
		"the site only relays":      {[]Row{relayed}, ""},
		"the root directory":        {[]Row{of("vms")}, "vms/"},
	} {
		got := takeOverCommands("east", c.lines, []api.Pool{{Pool: "vms", Directories: 3}})
		if strings.ReplaceAll(inTurn("", got).String(), "tidemark failover --force ", "") != c.want {
			t.Errorf("%s: %q", name, got)
		}
	}
}

func TestPrimaryIsWellOnlyIfItsReplicasFollow(t *testing.T) {
	following := api.Replica{Site: "north", State: api.ReplicaFollowing}
	if primaryWith("vms/a").Healthy() || !primaryWith("vms/a", following).Healthy() {
		t.Error("a primary is to be well with a replica, and not without")
	}
	for state, critical := range map[api.ReplicaState]bool{
		api.ReplicaLagging: false, api.ReplicaSyncing: false, api.ReplicaSilent: true, api.ReplicaDisconnected: true,
	} {
		got := SharedWarnings([]Row{primaryWith("vms/a", following, api.Replica{Site: "west", State: state})}, Map{}, api.Contacts{}, time.Now())
		if len(got) != 1 || got[0].What != "site west" || got[0].Rank.Critical() != critical || !strings.Contains(got[0].Message.String(), "vms/a") {
			t.Errorf("%s: %+v", state, got)
		}
	}
}

func TestSharedHintsAreWholeCommands(t *testing.T) {
	peered := Map{Peers: []PoolPeer{
		{"vms", api.Peer{Site: "north", Direction: events.ReceiveOnly}},
		{"vms", api.Peer{Site: "west", URL: "nats://w:4222", RemotePool: "dr"}},
	}}
	demoted := Row{Mirror: Mirror{Directory: "vms", State: Replaying, Demoted: true}}
	for want, got := range map[string][]Warning{
		"tidemark --nats-url nats://w:4222 mirror add dr/a":                   SharedWarnings([]Row{primaryWith("vms/a")}, peered, api.Contacts{}, time.Now()),
		"tidemark mirror peer create-token vms":                               SharedWarnings([]Row{primaryWith("vms/a")}, Map{}, api.Contacts{}, time.Now()),
		"tidemark mirror promote vms/":                                        SharedWarnings([]Row{demoted}, peered, api.Contacts{}, time.Now()),
		"tidemark --nats-url nats://w:4222 mirror resync --keep-refused dr/a": SharedWarnings([]Row{primaryWith("vms/a", api.Replica{Site: "west", State: api.ReplicaDisconnected})}, peered, api.Contacts{}, time.Now()),
	} {
		if len(got) != 1 || !strings.Contains(got[0].Do.String(), want) {
			t.Errorf("%+v, want %q", got, want)
		}
	}
}

// Only its own site can tell why a replica is silent.
func TestSilentReplicaIsLookedUpAtItsSite(t *testing.T) {
	rows := []Row{primaryWith("vms/a", api.Replica{Site: "west", State: api.ReplicaSilent})}
	got := SharedWarnings(rows, Map{}, api.Contacts{}, time.Now())
	if want := "see why at that site: " + (hints.Place{Site: "west"}).Command("status").String() + hints.Or; len(got) != 1 || !strings.HasPrefix(got[0].Do.String(), want) {
		t.Errorf("%+v", got)
	}
}

func TestSiteThatAnswersIsNotCalledUnheard(t *testing.T) {
	for _, c := range []struct {
		silentFor float64
		reach     api.Reach
		want      string
	}{
		{600, api.Reach{State: api.Reachable}, "answers, but its replica does not follow vms/a"},
		{20, api.Reach{State: api.Reachable}, "has not been heard"}, // it may have died since its last hello
		{600, api.Reach{State: api.Reachable, Error: "timeout"}, "has not been heard"},
		{600, api.Reach{State: api.ReceivesOnly}, "has not been heard"},
		{600, api.Reach{State: api.ReceivesOnly, LastHello: events.InstantOf(time.Now())}, "answers, but its replica does not follow vms/a"},
		{600, api.Reach{State: api.ReceivesOnly, LastHello: events.InstantOf(time.Now().Add(-5 * time.Minute))}, "has not been heard"},
	} {
		rows := []Row{primaryWith("vms/a", api.Replica{Site: "west", State: api.ReplicaSilent, Lag: api.Lag{SilentFor: c.silentFor}})}
		got := SharedWarnings(rows, Map{}, api.Contacts{Peers: []api.Contact{{Site: "west", Reach: c.reach}}}, time.Now())
		if len(got) != 1 || !strings.HasPrefix(got[0].Message.String(), c.want) || !got[0].Rank.Critical() {
			t.Errorf("%+v: %+v", c, got)
		}
	}
}
