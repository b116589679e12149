package syncqueue

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
)

func joins(id events.DirectoryID, state events.SyncStanding) *events.SyncQueued {
	return &events.SyncQueued{Directory: id, Epoch: 1, Standing: state}
}

// order returns the directories that stand in a line.
func (q *Queue) order() (all []events.DirectoryID) {
	for _, s := range slices.Concat(q.tickets, q.waiting) {
		all = append(all, s.directory)
	}
	return all
}

// Tickets precede waiting directories, each in the order of their records. A directory that has left, is fenced or is
// forgotten blocks no other, and a late record changes nothing.
func TestLine(t *testing.T) {
	q := New()
	for i, f := range []events.Fact{
		joins("a", events.SyncWaits), joins("b", events.SyncWaits), joins("c", events.SyncWaits), joins("d", events.SyncWaits),
		joins("c", events.SyncClaims), joins("e", events.SyncClaims), joins("a", events.SyncClaims),
	} {
		q.apply(uint64(i+1), f)
	}
	check := func(want ...events.DirectoryID) {
		t.Helper()
		if got := q.order(); !slices.Equal(got, want) {
			t.Errorf("the line is %v, want %v", got, want)
		}
	}
	check("c", "e", "a", "b", "d")
	q.apply(2, joins("c", events.SyncLeft))
	check("c", "e", "a", "b", "d")
	q.apply(8, joins("c", events.SyncLeft))
	q.apply(9, &events.PositionsFenced{Directory: "a", Epoch: 1})
	q.apply(9, &events.PositionsFenced{Directory: "b", Node: "other", Epoch: 1}) // of a copy
	check("e", "b", "d")
	q.Forget("b")
	q.apply(10, &events.SyncQueued{Directory: "a", Epoch: 2, Standing: events.SyncWaits})
	check("e", "d", "a")
	q.apply(10, &events.PositionsSwept{Directories: []events.DirectoryID{"b", "c"}})
	if check("e", "d", "a"); len(q.entries) != 3 {
		t.Errorf("%d directories are known after a sweep", len(q.entries))
	}
	q.apply(11, &events.FirstSyncsBounded{Most: 1})
	if _, before, _ := q.watchEntry("e"); before != 0 {
		t.Errorf("%d are before the first one", before)
	}
	if _, before, _ := q.watchEntry("a"); before != 2 || q.Ahead("d") != 0 || q.Ahead("a") != 1 {
		t.Errorf("%d are before the third one; %d and %d wait before the last two", before, q.Ahead("d"), q.Ahead("a"))
	}
}

// However many nodes a site has, and whichever is killed, the running syncs never exceed the limit, and each directory
// gets a slot.
func TestNodesKeepTheBoundTogether(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "west")
	const nodes, directories, most = 3, 40, 4
	if _, err := at.Bus.Publish(t.Context(), events.StreamPools, &events.FirstSyncsBounded{Most: most}); err != nil {
		t.Fatal(err)
	}
	lines := make([]*Queue, nodes)
	for i := range lines {
		lines[i] = New()
		sitetest.Run(t, func(ctx context.Context) error { return lines[i].Watch(ctx, at.Bus, at.Log) })
	}
	var running, largest atomic.Int64
	var all sync.WaitGroup
	for i := range directories {
		all.Go(func() {
			rng := rand.New(rand.NewPCG(uint64(i), 1))
			f := events.SyncQueued{Directory: events.DirectoryID(fmt.Sprintf("%016x", i)), Epoch: 1}
			for round, partlyCopied := range []bool{false, true, false} {
				q := lines[(i+round)%nodes]
				if err := q.Join(t.Context(), at.Bus, f, partlyCopied); err != nil {
					t.Error(err)
					return
				}
				now := running.Add(1)
				for before := largest.Load(); now > before && !largest.CompareAndSwap(before, now); before = largest.Load() {
				}
				var err error
				if running.Add(-1); rng.IntN(2) == 0 {
					err = q.Leave(t.Context(), at.Bus, f)
				} else { // its node is killed, and another one takes it
					_, err = at.Bus.Publish(t.Context(), events.StreamPositions, &events.PositionsFenced{Directory: f.Directory, Epoch: f.Epoch})
					f.Epoch++
				}
				if err != nil {
					t.Error(err)
				}
			}
		})
	}
	all.Wait()
	if n := largest.Load(); n > most || n == 0 {
		t.Errorf("%d at a time, the bound is %d", n, most)
	}
}

// A directory that stops waiting while its record is in flight still leaves the queue. A record that stayed would block
// the others forever.
func TestWordOnItsWayIsTakenBack(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "west")
	q := New() // it hears nothing, so the word is still on its way
	q.positionsLoaded.close()
	q.limitLoaded.close()
	ctx, cancel := context.WithCancel(t.Context())
	f := events.SyncQueued{Directory: "a", Epoch: 1}
	joined := make(chan error, 1)
	go func() { joined <- q.Join(ctx, at.Bus, f, true) }()
	last := func() events.SyncStanding {
		at, err := readEntry(t.Context(), at.Bus, f.Directory)
		if err != nil {
			t.Fatal(err)
		}
		return at.state
	}
	sitetest.Eventually(t, "it has taken a ticket", func() bool { return last() == events.SyncClaims })
	cancel()
	if err := <-joined; err == nil {
		t.Fatal("it has a turn")
	}
	if err := q.Leave(t.Context(), at.Bus, f); err != nil {
		t.Fatal(err)
	}
	if got := last(); got != events.SyncLeft {
		t.Errorf("it still %s", got)
	}
}

// A node that does not know yet that another one has its directory gives its place up, and does not speak over that one.
func TestFormerHolderLeavesTheLineToTheNewOne(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "west")
	q := New()
	sitetest.Run(t, func(ctx context.Context) error { return q.Watch(ctx, at.Bus, at.Log) })
	say := func(f events.Fact) {
		t.Helper()
		if _, err := at.Bus.Publish(t.Context(), events.StreamPositions, f); err != nil {
			t.Fatal(err)
		}
	}
	for i := range ticketFactor * events.FirstSyncsDefault {
		say(joins(events.DirectoryID(fmt.Sprintf("%016x", i)), events.SyncClaims))
	}
	joined := make(chan error, 1)
	go func() { joined <- q.Join(t.Context(), at.Bus, *joins("a", ""), false) }()
	sitetest.Eventually(t, "it waits", func() bool { return q.Ahead("a") > 0 && slices.Contains(q.inOrder(), "a") })
	now := &events.SyncQueued{Directory: "a", Epoch: 2, Standing: events.SyncWaits}
	say(now)
	select {
	case err := <-joined:
		if err == nil {
			t.Error("it has a turn")
		}
	case <-time.After(sitetest.WaitTimeout):
		t.Fatal("it speaks over the new holder")
	}
	if err := q.Leave(t.Context(), at.Bus, *joins("a", "")); err != nil {
		t.Fatal(err)
	}
	if got, err := readEntry(t.Context(), at.Bus, "a"); err != nil || got.epoch != 2 || got.state != events.SyncWaits {
		t.Errorf("the new holder's word is %+v, %v", got, err)
	}
}

func (q *Queue) inOrder() []events.DirectoryID {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.order()
}
