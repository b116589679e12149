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
		vitals vitals
		want   api.ReplicaState
	}{
		"idle and level":                {client{Mark: head, LagAllowed: time.Second}, vitals{heard: ago(3)}, api.ReplicaFollowing},
		"just after a restart":          {client{Mark: head}, vitals{watched: ago(1)}, api.ReplicaAwaited},
		"dead before a restart":         {client{Mark: head}, vitals{watched: ago(8)}, api.ReplicaUnheard},
		"level and dead":                {client{Mark: head}, vitals{heard: ago(8)}, api.ReplicaUnheard},
		"the first write after a pause": {client{Mark: old, LagAllowed: time.Second}, vitals{heard: now, lacking: ago(6)}, api.ReplicaFollowing},
		"beyond its target":             {client{Mark: old, LagAllowed: time.Second}, vitals{heard: now, lacking: ago(9)}, api.ReplicaBehind},
		"within its delay":              {client{Mark: old, LagAllowed: time.Hour}, vitals{heard: now, lacking: ago(3000)}, api.ReplicaFollowing},
		"its delay is not known":        {client{Mark: old}, vitals{heard: now, lacking: ago(3000)}, api.ReplicaFollowing},
		"near the journal's limit":      {client{Mark: old}, vitals{heard: now, lacking: now, alarmed: true}, api.ReplicaBehind},
		"in its first sync":             {client{Mark: head, Copying: true}, vitals{heard: now}, api.ReplicaSyncing},
		"dead in its first sync":        {client{Mark: head, Copying: true}, vitals{heard: ago(8)}, api.ReplicaUnheard},
		"disconnected":                  {client{Mark: old, State: events.ClientDisconnected}, vitals{heard: ago(8)}, api.ReplicaDisconnected},
	} {
		if got := c.vitals.judge(c.client, head, now, DefaultTimeouts().ReplicaSilence); got.State != c.want {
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
	e := newElsewhere(nil)
	e.hasCopy(events.PeerAdded{Peer: "west"}, false)
	if !e.lacksCopy("west", time.Time{}) || e.lacksCopy("west", time.Now().Add(time.Second)) || e.lacksCopy("north", time.Time{}) {
		t.Error("only an answer after the replica's last word counts")
	}
}

// Nobody looks at a replica that is level. The first write after that does not make it hours behind.
func TestLevelReplicaIsNotLateAfterARest(t *testing.T) {
	now := time.Now()
	looked := now.Add(-time.Hour)
	r := roster{of: map[string]vitals{"west.n": {watched: looked, lacking: looked, level: true}}}
	v, _ := r.vitals("west.n", now)
	if behind := v.behind(events.PositionCommitted{Mark: events.Mark{Time: events.InstantOf(looked)}}, now); behind > clientsCalm {
		t.Errorf("it is %s behind", behind)
	}
}
