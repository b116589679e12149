package feed

import (
	"testing"
	"testing/synctest"
	"time"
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
