package host

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/host/followers"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/store/applier"
)

const keptRetention = 10 * time.Minute

// looksCounted counts how often the background tasks check a copy.
type looksCounted struct{ heads, made, compaction, trash atomic.Int64 }

// after lets time pass, and returns the looks that were taken meanwhile.
func (n *looksCounted) after(d time.Duration) [3]int64 {
	time.Sleep(d)
	synctest.Wait()
	return [3]int64{n.heads.Swap(0), n.compaction.Swap(0), n.trash.Swap(0)}
}

// maintainCounted maintains a copy from which an image was removed, in a synctest bubble, while f runs.
func maintainCounted(t *testing.T, f func(t *testing.T, d *Directory, n *looksCounted)) {
	t.Helper()
	at := sitetest.Start(t, "east")
	journal, err := at.Bus.OpenLog(t.Context(), events.Stream{Name: "JOURNAL_idle", Subjects: []string{"idle.>"}})
	if err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		s := &Service{FS: vfs.OS(), Bus: at.Bus, Node: at.Node, Log: at.Log, Followers: followers.NewTracker(at.Node), Feeds: feed.NewServer(at.Bus.Conn(), at.Log)}
		s.open = &openCopies{byFolder: map[string]CopyInfo{}}
		d, trash, n := NewDirectory(s, &events.AcquireRequested{}), trashOf(t, "a"), &looksCounted{}
		c := NewCopy(d, trash.Catalog.Store, journal, applier.Config{})
		c.Heads = openHeads(d, journal)
		c.Compaction = NewCompaction(c.Store.Compactor(), func() bool { return n.compaction.Add(1) > 0 })
		trash.Keep = func() (time.Duration, <-chan struct{}) { n.trash.Add(1); return keptRetention, nil }
		c.Compaction.wakeup, trash.wakeup = d.Wakeup, d.Wakeup
		ctx, cancel := context.WithCancel(t.Context())
		var maintaining sync.WaitGroup
		defer maintaining.Wait()
		defer cancel()
		maintaining.Go(func() { trash.Run(ctx) })
		maintaining.Go(func() { _ = c.Compaction.Run(ctx) })
		maintaining.Go(func() {
			_ = c.Applier.PublishHeads(ctx, func(marks applier.Marks, moved bool) time.Duration {
				n.heads.Add(1)
				return c.sendHead(marks, moved, func(*events.HeadAdvanced, time.Time) { n.made.Add(1) })
			})
		})
		n.after(time.Minute)
		f(t, d, n)
	})
}

// A feed begins with the last head that was built. That head must not predate the follower's readmission.
func TestHeadIsRebuiltForFollowerWithoutFeed(t *testing.T) {
	maintainCounted(t, func(t *testing.T, d *Directory, n *looksCounted) {
		before := n.made.Load()
		d.Service.Followers.Positions.Record(1, events.PositionCommitted{Client: "west.n", Site: "west", State: events.ClientConnected})
		if n.after(time.Minute); n.made.Load() == before {
			t.Error("no head was made")
		}
	})
}

// Once time alone can change nothing, a copy is checked only once after a wake-up, and once more after a changed head.
func TestIdleCopyIsLeftAlone(t *testing.T) {
	maintainCounted(t, func(t *testing.T, d *Directory, n *looksCounted) {
		if poller := n.after(time.Minute); poller[1] == 0 || poller[2] == 0 {
			t.Errorf("in a minute with an image that is kept: %v looks", poller)
		}
		n.after(keptRetention)
		if poller := n.after(time.Hour); poller != [3]int64{} {
			t.Errorf("in an idle hour: %v looks", poller)
		}
		follower := events.PositionCommitted{Client: "west.n", Site: "west", Role: events.Slave, State: events.ClientConnected}
		d.Service.Followers.Positions.Record(1, follower)
		if poller := n.after(time.Hour); poller != [3]int64{2, 1, 1} {
			t.Errorf("in the hour after a follower has come: %v looks", poller)
		}
	})
}
