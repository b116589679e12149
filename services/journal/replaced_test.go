package journal

import (
	"slices"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/api"
	"tidemark/internal/replica"
	"tidemark/internal/sitetest"
)

// TestHistoryMakesNoSplitBrain: a primary that may have been replaced logs no restore point of its own accord.
func TestHistoryMakesNoSplitBrain(t *testing.T) {
	now := time.Now()
	logged := func(entry uint32, ago time.Duration) events.Mark {
		return events.Mark{Position: events.At(2, entry), Time: events.InstantOf(now.Add(-ago))}
	}
	opened, written := logged(0, 0), logged(9, 0)
	behind := []api.Replica{{State: api.ReplicaUnheard, Lag: api.Lag{Entries: 3, Unheard: 60}}}
	for name, c := range map[string]struct {
		head     events.Mark
		replicas []api.Replica
		want     bool
	}{
		"no replica":                 {opened, nil, false},
		"restarted, none heard yet":  {opened, []api.Replica{{State: api.ReplicaAwaited, Lag: api.Lag{Entries: 3}}}, true},
		"cut off with nothing new":   {written, []api.Replica{{State: api.ReplicaUnheard}}, true},
		"cut off, and clients write": {written, behind, false},
		"cut off before it reported": {logged(9, 58*time.Second), behind, true},
		"another one follows":        {opened, []api.Replica{{State: api.ReplicaUnheard}, {State: api.ReplicaFollowing}}, false},
		"given up":                   {opened, []api.Replica{{State: api.ReplicaDisconnected}}, false},
	} {
		if got := mayBeReplaced(c.head, c.replicas, now); got != c.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}

// Writers come before a fail-back without a resync.
func TestHistoryGivesRoomWhileNoReplicaIsHeard(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	disk := &disk{}
	disk.free.Store(900)
	withSpace(t, at, disk.space(), nil)
	s, _ := start(t, at)
	d := acquire(t, s)
	past := *d.life.past
	past.replicas = func() (events.Mark, []api.Replica) { return events.Mark{}, []api.Replica{{State: api.ReplicaUnheard}} }
	history, err := past.set(t.Context(), api.PastSetRequest{Keep: ptr(time.Hour)})
	wantNil(t, err)
	dropped := func() bool {
		wantNil(t, past.tend(t.Context(), events.RestorePointsDropped{Points: []events.Position{history.Reaches.Position}}))
		_, points, _ := d.life.Replica.Past().Points()
		return !slices.ContainsFunc(points, func(p *replica.RestorePoint) bool { return p.Position == history.Reaches.Position })
	}
	if dropped() {
		t.Error("a restore point went though the disk has room")
	}
	disk.free.Store(30)
	sitetest.Eventually(t, "the restore point is dropped", dropped)
}
