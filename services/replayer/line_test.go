package replayer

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

func joins(id events.DirectoryID, standing events.SyncStanding) *events.SyncQueued {
	return &events.SyncQueued{Directory: id, Epoch: 1, Standing: standing}
}

// order returns the directories that stand in a line.
func (l *line) order() (all []events.DirectoryID) {
	for _, s := range slices.Concat(l.claims, l.waits) {
		all = append(all, s.directory)
	}
	return all
}

// Who claims a turn comes before who waits for one, each in the order of its word. Who left, is fenced or is forgotten
// stands in nobody's way, and a word that comes late changes nothing.
func TestLine(t *testing.T) {
	l := newLine()
	for i, f := range []events.Fact{
		joins("a", events.SyncWaits), joins("b", events.SyncWaits), joins("c", events.SyncWaits), joins("d", events.SyncWaits),
		joins("c", events.SyncClaims), joins("e", events.SyncClaims), joins("a", events.SyncClaims),
	} {
		l.evolve(uint64(i+1), f)
	}
	check := func(want ...events.DirectoryID) {
		t.Helper()
		if got := l.order(); !slices.Equal(got, want) {
			t.Errorf("the line is %v, want %v", got, want)
		}
	}
	check("c", "e", "a", "b", "d")
	l.evolve(2, joins("c", events.SyncLeft))
	check("c", "e", "a", "b", "d")
	l.evolve(8, joins("c", events.SyncLeft))
	l.evolve(9, &events.PositionsFenced{Directory: "a", Epoch: 1})
	l.evolve(9, &events.PositionsFenced{Directory: "b", Node: "other", Epoch: 1}) // of a copy
	check("e", "b", "d")
	l.forget("b")
	l.evolve(10, &events.SyncQueued{Directory: "a", Epoch: 2, Standing: events.SyncWaits})
	check("e", "d", "a")
	l.evolve(11, &events.FirstSyncsBounded{Most: 1})
	if _, before, _ := l.look("e"); before != 0 {
		t.Errorf("%d are before the first one", before)
	}
	if _, before, _ := l.look("a"); before != 2 || l.ahead("d") != 0 || l.ahead("a") != 1 {
		t.Errorf("%d are before the third one; %d and %d wait before the last two", before, l.ahead("d"), l.ahead("a"))
	}
}

// However many nodes a site has, and whoever is killed: never more are copied than the bound allows, and each has its turn.
func TestNodesKeepTheBoundTogether(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "west")
	const nodes, directories, most = 3, 40, 4
	if _, err := at.Bus.Publish(t.Context(), events.StreamPools, &events.FirstSyncsBounded{Most: most}); err != nil {
		t.Fatal(err)
	}
	lines := make([]*line, nodes)
	for i := range lines {
		lines[i] = newLine()
		sitetest.Run(t, func(ctx context.Context) error { return lines[i].follow(ctx, at.Bus, at.Log) })
	}
	var running, largest atomic.Int64
	var all sync.WaitGroup
	for i := range directories {
		all.Go(func() {
			rng := rand.New(rand.NewPCG(uint64(i), 1))
			f := events.SyncQueued{Directory: events.DirectoryID(fmt.Sprintf("%016x", i)), Epoch: 1}
			for round, begun := range []bool{false, true, false} {
				l := lines[(i+round)%nodes]
				if err := l.join(t.Context(), at.Bus, f, begun); err != nil {
					t.Error(err)
					return
				}
				now := running.Add(1)
				for before := largest.Load(); now > before && !largest.CompareAndSwap(before, now); before = largest.Load() {
				}
				var err error
				if running.Add(-1); rng.IntN(2) == 0 {
					err = l.leave(t.Context(), at.Bus, f)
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

// Who stops waiting while its word is on its way still leaves the line: a word that nobody takes back would keep others waiting for ever.
func TestWordOnItsWayIsTakenBack(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "west")
	l := newLine() // it hears nothing, so the word is still on its way
	l.positions.close()
	l.bound.close()
	ctx, cancel := context.WithCancel(t.Context())
	f := events.SyncQueued{Directory: "a", Epoch: 1}
	joined := make(chan error, 1)
	go func() { joined <- l.join(ctx, at.Bus, f, true) }()
	last := func() events.SyncStanding {
		at, err := newest(t.Context(), at.Bus, f.Directory)
		if err != nil {
			t.Fatal(err)
		}
		return at.standing
	}
	sitetest.Eventually(t, "it has claimed a turn", func() bool { return last() == events.SyncClaims })
	cancel()
	if err := <-joined; err == nil {
		t.Fatal("it has a turn")
	}
	if err := l.leave(t.Context(), at.Bus, f); err != nil {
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
	l := newLine()
	sitetest.Run(t, func(ctx context.Context) error { return l.follow(ctx, at.Bus, at.Log) })
	say := func(f events.Fact) {
		t.Helper()
		if _, err := at.Bus.Publish(t.Context(), events.StreamPositions, f); err != nil {
			t.Fatal(err)
		}
	}
	for i := range claimAhead * events.FirstSyncsDefault {
		say(joins(events.DirectoryID(fmt.Sprintf("%016x", i)), events.SyncClaims))
	}
	joined := make(chan error, 1)
	go func() { joined <- l.join(t.Context(), at.Bus, *joins("a", ""), false) }()
	sitetest.Eventually(t, "it waits", func() bool { return l.ahead("a") > 0 && slices.Contains(l.inOrder(), "a") })
	now := &events.SyncQueued{Directory: "a", Epoch: 2, Standing: events.SyncWaits}
	say(now)
	select {
	case err := <-joined:
		if err == nil {
			t.Error("it has a turn")
		}
	case <-time.After(sitetest.Patience):
		t.Fatal("it speaks over the new holder")
	}
	if err := l.leave(t.Context(), at.Bus, *joins("a", "")); err != nil {
		t.Fatal(err)
	}
	if got, err := newest(t.Context(), at.Bus, "a"); err != nil || got.epoch != 2 || got.standing != events.SyncWaits {
		t.Errorf("the new holder's word is %+v, %v", got, err)
	}
}

func (l *line) inOrder() []events.DirectoryID {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.order()
}
