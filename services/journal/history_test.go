package journal

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

func TestMarkNamesAMomentWithoutAHistory(t *testing.T) {
	r := newJobRig(t)
	r.chain()
	mark, then := must(t, r.at, r.d, api.MarkSet, api.MarkRequest{Name: "safe"}), r.all()
	r.refused(fault.Exists, "safe", api.MarkSet, api.MarkRequest{Name: "safe"})
	r.refused(fault.Usage, "", api.MarkSet, api.MarkRequest{Name: "a/b"})
	r.refused(fault.Usage, "", api.MarkSet, api.MarkRequest{})
	r.put("disk0", 0, 7)
	unnamed := r.now()
	r.put("disk0", 1, 8)
	r.restart()
	if past := must(t, r.at, r.d, api.PastInfo, api.Nothing{}); len(past.Marks) != 1 || past.Marks[0] != mark || past.Reaches != nil {
		t.Errorf("%+v, want %+v", past, mark)
	}
	r.refused(fault.NotFound, "has not come so far", api.PastRestore, api.RestoreRequest{At: api.PointInTime{Position: r.now().Position + 1000}})
	r.refused(fault.NotFound, "", api.PastRestore, api.RestoreRequest{At: api.PointInTime{Position: unnamed.Position - 1000}})
	for range 2 {
		r.restore(api.PointInTime{Mark: "safe"})
		r.shows(then)
		r.put("disk0", 2, 9)
	}
	now := r.all()
	r.do(api.MarkRemove, api.MarkRequest{Name: "safe"})
	r.refused(fault.NotFound, "no mark", api.MarkRemove, api.MarkRequest{Name: "safe"})
	r.refused(fault.NotFound, "no mark", api.PastRestore, api.RestoreRequest{At: api.PointInTime{Mark: "safe"}})
	r.shows(now)
}

func TestMarkDoesNotLeadPastARestore(t *testing.T) {
	r := newJobRig(t)
	create(t, r.d, "a", piece)
	r.do(api.MarkSet, api.MarkRequest{Name: "safe"})
	r.restore(api.PointInTime{Mark: "safe"})
	wantNil(t, r.d.opened.Applier.Drain(t.Context())) // the job is concluded before the restore point at its end is set
	wantNil(t, r.d.opened.history.Check(t.Context(), r.d.opened.historyOps.record))
	r.put("a", 0, 1)
	r.refused(fault.NotFound, "keeps no history", api.PastFind, r.now())
}

func TestRemovedImageLeavesTheHistoryOfAnIdleDirectory(t *testing.T) {
	tier.Medium(t)
	r := newJobRig(t)
	create(t, r.d, "a", piece)
	r.put("a", 0, 1)
	r.do(api.PastSet, api.PastSetRequest{Keep: ptr(retentionMin)})
	r.do(api.ImageRemove, api.ImageRequest{Image: "a"})
	sitetest.Eventually(t, "its layers are gone", func() bool {
		wantNil(t, r.d.opened.history.Check(t.Context(), r.d.opened.historyOps.record))
		return len(r.d.opened.Store.Layers()) == 0
	})
}

// POSITIONS retains the record that a follower had under an earlier release until that follower reports again.
func TestStoredRevisionOfAFollowerRefusesNothing(t *testing.T) {
	r := newJobRig(t)
	r.family()
	stored := follower(r.d, "west.old", r.s.deps.Node.Site.UUID, r.d.opened.Applier.Marks().Logged)
	sequence, err := r.at.Bus.Publish(t.Context(), events.StreamPositions, &stored)
	wantNil(t, err)
	r.s.followers.Positions.Record(sequence, stored)
	r.keepHistory()
	r.do(api.MarkSet, api.MarkRequest{Name: "m"})
	r.do(api.ScheduleCreate, hourly(1))

	register(t, r.s, r.d, stored.Client, r.d.opened.Applier.Marks().Logged)
	if f, _ := r.s.followers.Positions.Last(r.d.dir.ID, stored.Client); f.Reads != events.RevisionNewest {
		t.Errorf("release 0.6.0 would read the revision %d", f.Reads)
	}
}

// TestHistoryMakesNoSplitBrain: a primary that may have been replaced logs no restore point of its own accord.
func TestHistoryMakesNoSplitBrain(t *testing.T) {
	t.Parallel()
	now := time.Now()
	logged := func(entry uint32, ago time.Duration) events.Mark {
		return events.Mark{Position: events.At(2, entry), Time: events.InstantOf(now.Add(-ago))}
	}
	opened, written := logged(0, 0), logged(9, 0)
	lag := []api.Replica{{State: api.ReplicaSilent, Entries: 3, SilentFor: 60}}
	unseen := []api.Replica{{State: api.ReplicaSilent, NeverSeen: true, Lag: lag[0].Lag}}
	for name, c := range map[string]struct {
		head     events.Mark
		replicas []api.Replica
		want     bool
	}{
		"no replica":                 {opened, nil, false},
		"restarted, none heard yet":  {opened, []api.Replica{{State: api.ReplicaAwaited, Entries: 3}}, true},
		"cut off with nothing new":   {written, []api.Replica{{State: api.ReplicaSilent}}, true},
		"cut off, and clients write": {written, lag, false},
		"cut off before it reported": {logged(9, 58*time.Second), lag, true},
		"written since a restart":    {logged(9, 58*time.Second), unseen, false},
		"another one follows":        {opened, []api.Replica{{State: api.ReplicaSilent}, {State: api.ReplicaFollowing}}, false},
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
	past := *d.opened.historyOps
	past.replicas = func() (events.Mark, []api.Replica) { return events.Mark{}, []api.Replica{{State: api.ReplicaSilent}} }
	logs := func() bool {
		// With a name, so that it is told from those that the directory sets by itself.
		wantNil(t, past.recordMaintenance(t.Context(), events.RestorePointSet{Name: "probe"}))
		return d.opened.Store.RestorePoints().Find(func(p *store.RestorePoint) bool { return p.Name == "probe" }) != nil
	}
	disk.free.Store(100)
	sitetest.Eventually(t, "the disk has nothing to spare for a history", func() bool { return at.Bus.Resources().Space.Spare() == 0 })
	if logs() {
		t.Fatal("a restore point was logged though writers have room")
	}
	// Room may take a new restore point: the newest one never goes.
	disk.free.Store(30)
	sitetest.Eventually(t, "a restore point is logged", logs)
}
