package lease

import (
	"testing"
	"testing/synctest"
	"time"

	"tidemark/internal/base/wait"
)

func TestWhenARenewalIsDue(t *testing.T) {
	for name, c := range map[string]struct{ last, heartbeat, want time.Duration }{ // ms after a full second
		"in step":                           {3, 10, 500},
		"out of step":                       {270, 280, 500},
		"another clock is ahead":            {0, 430, 430},
		"another clock is too far ahead":    {0, 390, 500},
		"the node that was ahead is silent": {430, 440, 930},
		"only once in a window":             {400, 499, 900},
	} {
		synctest.Test(t, func(t *testing.T) {
			zero, p := time.Now(), pacer{heard: make(chan struct{})}
			time.AfterFunc(c.heartbeat*time.Millisecond, func() { wait.Wake(p.heard) })
			p.await(t.Context(), zero.Add(c.last*time.Millisecond))
			if got := time.Since(zero); got != c.want*time.Millisecond {
				t.Errorf("%s: due at %s, want %d ms", name, got, c.want)
			}
		})
	}
}
