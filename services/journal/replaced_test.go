package journal

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// TestHistoryMakesNoSplitBrain: a primary that may have been replaced logs no restore point of its own accord.
func TestHistoryMakesNoSplitBrain(t *testing.T) {
	now := time.Now()
	logged := func(entry uint32, ago time.Duration) events.Mark {
		return events.Mark{Position: events.At(2, entry), Time: events.InstantOf(now.Add(-ago))}
	}
	opened, written := logged(0, 0), logged(9, 0)
	lag := []api.Replica{{State: api.ReplicaUnheard, Lag: api.Lag{Entries: 3, Unheard: 60}}}
	unseen := []api.Replica{{State: api.ReplicaUnheard, NeverHeard: true, Lag: lag[0].Lag}}
	for name, c := range map[string]struct {
		head     events.Mark
		replicas []api.Replica
		want     bool
	}{
		"no replica":                 {opened, nil, false},
		"restarted, none heard yet":  {opened, []api.Replica{{State: api.ReplicaAwaited, Lag: api.Lag{Entries: 3}}}, true},
		"cut off with nothing new":   {written, []api.Replica{{State: api.ReplicaUnheard}}, true},
		"cut off, and clients write": {written, lag, false},
		"cut off before it reported": {logged(9, 58*time.Second), lag, true},
		"written since a restart":    {logged(9, 58*time.Second), unseen, false},
		"another one follows":        {opened, []api.Replica{{State: api.ReplicaUnheard}, {State: api.ReplicaFollowing}}, false},
		"given up":                   {opened, []api.Replica{{State: api.ReplicaDisconnected}}, false},
	} {
		if got := mayBeReplaced(c.head, c.replicas, now, DefaultTimeouts().ReplicaSilence); got != c.want {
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
	past := *d.opened.history
	past.replicas = func() (events.Mark, []api.Replica) { return events.Mark{}, []api.Replica{{State: api.ReplicaUnheard}} }
	logs := func() bool {
		// With a name, so that it is told from those that the directory sets by itself.
		wantNil(t, past.recordMaintenance(t.Context(), events.RestorePointSet{Name: "probe"}))
		return d.opened.Replica.Past().Find(func(p *store.RestorePoint) bool { return p.Name == "probe" }) != nil
	}
	disk.free.Store(100)
	sitetest.Eventually(t, "the disk has nothing to spare for a history", func() bool { return at.Bus.Spare() == 0 })
	if logs() {
		t.Fatal("a restore point was logged though writers have room")
	}
	// Room may take a new restore point: the newest one never goes.
	disk.free.Store(30)
	sitetest.Eventually(t, "a restore point is logged", logs)
}
