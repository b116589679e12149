package journal

import (
	"slices"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

func TestPrimaryClassifiesAReplica(t *testing.T) {
	t.Parallel()
	now := time.Now()
	ago := func(seconds time.Duration) time.Time { return now.Add(-seconds * time.Second) }
	head := events.Mark{Position: events.At(5, 9)}
	old := events.Mark{Position: events.At(5, 3), Time: events.InstantOf(ago(3600))}
	type record = events.PositionCommitted
	for name, c := range map[string]struct {
		record record
		vitals replicaStats
		want   api.ReplicaState
	}{
		"idle and level":                {record{Mark: head, LagAllowed: time.Second}, replicaStats{lastSeen: ago(3)}, api.ReplicaFollowing},
		"just after a restart":          {record{Mark: head}, replicaStats{watched: ago(1)}, api.ReplicaAwaited},
		"dead before a restart":         {record{Mark: head}, replicaStats{watched: ago(8)}, api.ReplicaSilent},
		"level and dead":                {record{Mark: head}, replicaStats{lastSeen: ago(8)}, api.ReplicaSilent},
		"the first write after a pause": {record{Mark: old, LagAllowed: time.Second}, replicaStats{lastSeen: now, oldestMissing: ago(6)}, api.ReplicaFollowing},
		"beyond its target":             {record{Mark: old, LagAllowed: time.Second}, replicaStats{lastSeen: now, oldestMissing: ago(9)}, api.ReplicaLagging},
		"within its delay":              {record{Mark: old, LagAllowed: time.Hour}, replicaStats{lastSeen: now, oldestMissing: ago(3000)}, api.ReplicaFollowing},
		"its delay is not known":        {record{Mark: old}, replicaStats{lastSeen: now, oldestMissing: ago(3000)}, api.ReplicaFollowing},
		"near the journal's limit":      {record{Mark: old}, replicaStats{lastSeen: now, oldestMissing: now, alarmed: true}, api.ReplicaLagging},
		"in its first sync":             {record{Mark: head, Copying: true}, replicaStats{lastSeen: now}, api.ReplicaSyncing},
		"dead in its first sync":        {record{Mark: head, Copying: true}, replicaStats{lastSeen: ago(8)}, api.ReplicaSilent},
		"disconnected":                  {record{Mark: old, State: events.ClientDisconnected}, replicaStats{lastSeen: ago(8)}, api.ReplicaDisconnected},
	} {
		if got := c.vitals.classify(c.record, head, now, DefaultTimeouts().ReplicaSilence); got.State != c.want || got.Copying != c.record.Copying {
			t.Errorf("%s: %+v, want %s", name, got, c.want)
		}
	}
}

// The record that a replica has left at another node raises no alarm.
func TestSiteCountsByItsBestCopy(t *testing.T) {
	t.Parallel()
	left, moved := api.Replica{Site: "west", State: api.ReplicaSilent}, api.Replica{Site: "west", State: api.ReplicaFollowing}
	other := api.Replica{Site: "north", State: api.ReplicaDisconnected}
	if got := bestOfEachSite([]api.Replica{left, other, moved}); !slices.Equal(got, []api.Replica{other, moved}) {
		t.Errorf("%+v", got)
	}
}

// A replica that came and died between two looks at its site is unheard, not missing.
func TestAnswerOfNoCopyIsOutdatedByALaterWord(t *testing.T) {
	t.Parallel()
	e := newPeerCopies(nil)
	e.setHasCopy(events.PeerAdded{Peer: "west"}, false)
	if !e.lacksCopy("west", time.Time{}) || e.lacksCopy("west", time.Now().Add(time.Second)) || e.lacksCopy("north", time.Time{}) {
		t.Error("only an answer after the replica's last word counts")
	}
}

// An up-to-date replica is not checked. The first write after a long pause must not make it lag by hours.
func TestLevelReplicaIsNotLateAfterARest(t *testing.T) {
	t.Parallel()
	now := time.Now()
	looked := now.Add(-time.Hour)
	r := roster{of: map[string]replicaStats{"west.n": {watched: looked, oldestMissing: looked, current: true}}}
	v, _ := r.stats("west.n", now)
	if lag := v.lag(events.PositionCommitted{Mark: events.Mark{Time: events.InstantOf(looked)}}, now); lag > lagIdleInterval {
		t.Errorf("it is %s behind", lag)
	}
}

// Only a replica at another site releases a flush, and only with a mark of this history.
func TestConfirmationsAreChecked(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	s, _ := start(t, at)
	d := acquire(t, s)
	create(t, d, "disk0", 8<<20)
	own := at.Node.Site.UUID
	for _, f := range []events.Fact{
		&events.MirrorEnabled{Pool: "vms"},
		&events.PeerAdded{Pool: "vms", Peer: "pool-uuid", Site: "pool", SameSite: true},
		&events.PeerAdded{Pool: "vms", Peer: "west-uuid", Site: "west"},
	} {
		_, err := at.Bus.Publish(t.Context(), events.StreamPools, f)
		wantNil(t, err)
	}
	sitetest.Eventually(t, "the peers are known", func() bool { return s.followers.Peers.Has("vms", "west-uuid") })
	before := d.opened.Applier.Marks().Logged
	for name, site := range map[string]string{"west.n": "west-uuid", "pool.n": "pool-uuid", "east.copy": own} {
		wantNil(t, s.followers.Register(t.Context(), at.Bus, follower(d, name, site, before)))
	}
	configure(t, at, d, events.JournalSettings{Synchronous: events.AwayWait})
	sitetest.Eventually(t, "it waits", func() bool { return d.localStatus().Synchronous != nil })
	dev, flushed := open(t, s, "vms/prod/disk0"), make(chan error, 1)
	write(t, dev, pattern(1, 4096), 0, false)
	end := d.opened.Applier.Marks().Logged
	dev.Flush(t.Context(), func(err error) { flushed <- err })
	wantNil(t, d.opened.Applier.Sync(t.Context()))
	diverged, beyond := end, end
	diverged.Chain++
	beyond.Position += 100
	for _, c := range []struct {
		word  api.Confirmation
		taken bool
	}{
		{api.Confirmation{Follower: "east.copy", Site: own, Safe: end}, false},
		{api.Confirmation{Follower: "pool.n", Site: "pool-uuid", Safe: end}, false},
		{api.Confirmation{Follower: "west.other", Site: "west-uuid", Safe: end}, false},
		{api.Confirmation{Follower: "west.n", Site: "north-uuid", Safe: end}, false},
		{api.Confirmation{Follower: "west.n", Site: "west-uuid", Safe: diverged}, false},
		{api.Confirmation{Follower: "west.n", Site: "west-uuid", Safe: beyond}, false},
		{api.Confirmation{Follower: "west.n", Site: "west-uuid", Safe: end, Unfit: api.UnfitRelaxed}, true},
		{api.Confirmation{Follower: "west.n", Site: "west-uuid", Safe: before}, true},
	} {
		if _, err := call(t, at, d, api.SyncConfirm, c.word); (err == nil) != c.taken || len(flushed) > 0 {
			t.Fatalf("%+v: %v, and %d flushes answered", c.word, err, len(flushed))
		}
	}
	if needs := d.opened.syncMirror.Needs; !needs(follower(d, "west.n", "west-uuid", before)) || needs(follower(d, "pool.n", "pool-uuid", before)) {
		t.Error("the journal must wait for the replica at west, and for no other")
	}
	must(t, at, d, api.SyncConfirm, api.Confirmation{Follower: "west.n", Site: "west-uuid", Safe: d.opened.Applier.Marks().Logged})
	wantNil(t, <-flushed)
	configure(t, at, d, events.JournalSettings{}) // the session ends without a replica
}
