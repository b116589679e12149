package feed

import (
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/internal/harness/sitetest"
)

func TestWhenAnIdleReaderEnds(t *testing.T) {
	t.Parallel()
	message := (*idleTimer).restart
	waiter := func(idle *idleTimer) { idle.waiting.Add(1) }
	for name, c := range map[string]struct {
		waiting int32
		then    []func(*idleTimer)
		want    time.Duration
	}{
		"alone":                           {0, []func(*idleTimer){message}, readIdleTimeout},
		"others wait":                     {1, []func(*idleTimer){message}, readBusyTimeout},
		"others wait, and no message yet": {1, nil, readIdleTimeout},
		"another begins to wait":          {0, []func(*idleTimer){message, waiter}, readYieldInterval},
	} {
		synctest.Test(t, func(t *testing.T) {
			all, began, ended := newReaders(0), time.Now(), make(chan struct{})
			all.waiting.Store(c.waiting)
			idle := all.newIdleTimer(func() { close(ended) })
			for _, step := range c.then {
				step(idle)
			}
			if <-ended; time.Since(began) != c.want {
				t.Errorf("%s: after %v, want %v", name, time.Since(began), c.want)
			}
		})
	}
}

// Each reader can leave an incomplete message at the follower.
func TestFollowersMemoryBoundsTheReaders(t *testing.T) {
	t.Parallel()
	s := newSource(t)
	c := client(t, s.site.Server.URL(), NewWindow())
	c.BufferBudget = 5 << 20
	j := s.journal("small")
	j.mustFollow(c, j.mark, Part{})
	s.server.mu.Lock()
	defer s.server.mu.Unlock()
	if slots := cap(s.server.senders[c.sub.Subject].readers.slots); slots != 5 {
		t.Errorf("%d readers", slots)
	}
}

func TestLightJournalNeedsNoSlot(t *testing.T) {
	t.Parallel()
	s := newSource(t)
	c := client(t, s.site.Server.URL(), NewWindow())
	j := s.journal("light")
	f := j.mustFollow(c, j.mark, Part{})
	s.server.mu.Lock()
	all := slices.Collect(maps.Values(s.server.senders))[0].readers
	s.server.mu.Unlock()
	for range readersMax {
		all.slots <- struct{}{}
	}
	for range 3 {
		j.write(noise(4 << 10))
		j.write(text(4 << 10))
		j.demand(f, len(j.written)-2)
	}
	for range 100 {
		j.write(noise(100))
	}
	j.demand(f, len(j.written)-100)
	// A journal that turns out to be busy goes on with a reader.
	j.write(noise(128 << 10))
	sitetest.Eventually(t, "a wait for a slot", func() bool { return all.waiting.Load() == 1 })
	<-all.slots
	j.demand(f, len(j.written)-1)
}
