package journal

import (
	"slices"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestPrimaryJudgesAReplica(t *testing.T) {
	now := time.Now()
	ago := func(seconds time.Duration) time.Time { return now.Add(-seconds * time.Second) }
	head := events.Mark{Position: events.At(5, 9)}
	old := events.Mark{Position: events.At(5, 3), Time: events.InstantOf(ago(3600))}
	type client = events.PositionCommitted
	for name, c := range map[string]struct {
		client client
		vitals replicaStats
		want   api.ReplicaState
	}{
		"idle and level":                {client{Mark: head, LagAllowed: time.Second}, replicaStats{lastSeen: ago(3)}, api.ReplicaFollowing},
		"just after a restart":          {client{Mark: head}, replicaStats{watched: ago(1)}, api.ReplicaAwaited},
		"dead before a restart":         {client{Mark: head}, replicaStats{watched: ago(8)}, api.ReplicaUnheard},
		"level and dead":                {client{Mark: head}, replicaStats{lastSeen: ago(8)}, api.ReplicaUnheard},
		"the first write after a pause": {client{Mark: old, LagAllowed: time.Second}, replicaStats{lastSeen: now, oldestMissing: ago(6)}, api.ReplicaFollowing},
		"beyond its target":             {client{Mark: old, LagAllowed: time.Second}, replicaStats{lastSeen: now, oldestMissing: ago(9)}, api.ReplicaBehind},
		"within its delay":              {client{Mark: old, LagAllowed: time.Hour}, replicaStats{lastSeen: now, oldestMissing: ago(3000)}, api.ReplicaFollowing},
		"its delay is not known":        {client{Mark: old}, replicaStats{lastSeen: now, oldestMissing: ago(3000)}, api.ReplicaFollowing},
		"near the journal's limit":      {client{Mark: old}, replicaStats{lastSeen: now, oldestMissing: now, alarmed: true}, api.ReplicaBehind},
		"in its first sync":             {client{Mark: head, Copying: true}, replicaStats{lastSeen: now}, api.ReplicaSyncing},
		"dead in its first sync":        {client{Mark: head, Copying: true}, replicaStats{lastSeen: ago(8)}, api.ReplicaUnheard},
		"disconnected":                  {client{Mark: old, State: events.ClientDisconnected}, replicaStats{lastSeen: ago(8)}, api.ReplicaDisconnected},
	} {
		if got := c.vitals.classify(c.client, head, now, DefaultTimeouts().ReplicaSilence); got.State != c.want {
			t.Errorf("%s: %+v, want %s", name, got, c.want)
		}
	}
}

// The client that a replica left behind at another node raises no alarm.
func TestSiteCountsByItsBestCopy(t *testing.T) {
	left, moved := api.Replica{Site: "west", State: api.ReplicaUnheard}, api.Replica{Site: "west", State: api.ReplicaFollowing}
	other := api.Replica{Site: "north", State: api.ReplicaDisconnected}
	if got := bestOfEachSite([]api.Replica{left, other, moved}); !slices.Equal(got, []api.Replica{other, moved}) {
		t.Errorf("%+v", got)
	}
}

// A replica that came and died between two looks at its site is unheard, not missing.
func TestAnswerOfNoCopyIsOutdatedByALaterWord(t *testing.T) {
	e := newPeerCopies(nil)
	e.setHasCopy(events.PeerAdded{Peer: "west"}, false)
	if !e.lacksCopy("west", time.Time{}) || e.lacksCopy("west", time.Now().Add(time.Second)) || e.lacksCopy("north", time.Time{}) {
		t.Error("only an answer after the replica's last word counts")
	}
}

// Nobody looks at a replica that is level. The first write after that does not make it hours behind.
func TestLevelReplicaIsNotLateAfterARest(t *testing.T) {
	now := time.Now()
	looked := now.Add(-time.Hour)
	r := roster{of: map[string]replicaStats{"west.n": {watched: looked, oldestMissing: looked, current: true}}}
	v, _ := r.stats("west.n", now)
	if lag := v.lag(events.PositionCommitted{Mark: events.Mark{Time: events.InstantOf(looked)}}, now); lag > lagIdleInterval {
		t.Errorf("it is %s behind", lag)
	}
}
