package overview

import (
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

func primaryRow(s api.Status) Row {
	s.Name, s.Role, s.State, s.Node = "vms/a", events.Master, "ready", "n1"
	return RowOfStatus(api.ReportedStatus{Status: s})
}

func TestEvictionsAndConflictImagesAreWarnings(t *testing.T) {
	const image, remove = "d.conflict-3.4", "tidemark image remove vms/a/d.conflict-3.4"
	const either = "tidemark image rename vms/a/d.conflict-3.4 d.kept-3.4, or copy what you need from it, then: " + remove
	for _, c := range []struct {
		status api.Status
		want   condition.Name
		do     string
	}{
		{api.Status{Evictions: []api.Eviction{{Image: "my disk"}}}, condition.ClientEvicted, "tidemark client clear 'vms/a/my disk'"},
		{api.Status{Conflicts: []api.ConflictImage{{Image: image, Client: "host7"}}}, condition.ConflictImage, either},
		{api.Status{Conflicts: []api.ConflictImage{{Image: image, Client: api.SoftMasterPrefix + "n2"}}}, condition.WritesRefused, either},
		{api.Status{Conflicts: []api.ConflictImage{{Image: image, Resync: true}}}, condition.ConflictImage, remove},
		{api.Status{Conflicts: []api.ConflictImage{{Image: image, HasSnapshots: true}}}, condition.ConflictImage, "d.kept-3.4"},
	} {
		row := primaryRow(c.status)
		if w := row.Warnings(); len(w) != 1 || w[0].Condition != c.want || w[0].Directory != "vms/a" || !strings.HasSuffix(w[0].Do.String(), c.do) || row.Healthy() {
			t.Errorf("%+v, want %s and %q", w, c.want, c.do)
		} else if strings.Contains(w[0].Do.String(), remove) != strings.Contains(c.do, remove) {
			t.Errorf("it advises a removal that would be refused: %s", w[0].Do)
		}
	}
}

func TestPrimaryShowsTheLagOfItsWorstReplica(t *testing.T) {
	checkpoint := api.Replica{Site: "north", State: api.ReplicaFollowing, Entries: 900, Seconds: 6}
	for name, c := range map[string]struct {
		state     api.ReplicaState
		lag, want api.Lag
		remark    string
	}{
		"it keeps up":   {api.ReplicaFollowing, api.Lag{Entries: 2, Seconds: 3}, api.Lag{}, ""},
		"it is delayed": {api.ReplicaFollowing, api.Lag{Entries: 2, Seconds: 60}, api.Lag{Entries: 2, Seconds: 60}, ""},
		"it died idle":  {api.ReplicaSilent, api.Lag{SilentFor: 660}, api.Lag{Seconds: 660, SilentFor: 660}, "replica west is unheard for 11m0s"},
		"it died late":  {api.ReplicaSilent, api.Lag{Entries: 7, Seconds: 90, SilentFor: 8.2}, api.Lag{Entries: 7, Seconds: 90, SilentFor: 8.2}, "replica west is unheard for 8s"},
	} {
		row := primaryRow(api.Status{Replicas: []api.Replica{checkpoint, {Site: "west", State: c.state, Lag: c.lag}}})
		if row.ShownLag() != c.want || row.ReplicaRemark() != c.remark {
			t.Errorf("%s: %+v, %q", name, row.ShownLag(), row.ReplicaRemark())
		}
	}
}

func TestSilentFollowerIsNotShownAsConnected(t *testing.T) {
	row := primaryRow(api.Status{Followers: []api.Follower{
		{State: events.ClientConnected}, {State: events.ClientConnected, SilentFor: 660}, {State: events.ClientDisconnected, SilentFor: 9},
	}})
	for i, want := range []string{"connected", "unheard for 11m0s", "disconnected, unheard for 9s"} {
		n := row.Nodes[i]
		if text := FollowerStateText(n.State, n.SilentFor); text != want || !strings.HasPrefix(want, string(n.State)) {
			t.Errorf("%+v is shown as %q", n, text)
		}
	}
}
