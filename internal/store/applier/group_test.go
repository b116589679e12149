package applier

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestLightCopiesTakeCheckpointsTogether(t *testing.T) {
	for name, c := range map[string]struct {
		later    time.Duration // than the first copy
		bytes    uint64
		together int32
	}{
		"light":  {time.Second, groupBytesMax, groupMax},
		"busy":   {time.Second, groupBytesMax + 1, 1},
		"recent": {CheckpointInterval - time.Second, 1, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			var copies sync.WaitGroup
			var together atomic.Int32
			cfg, first := bounded, time.Now()
			cfg.Group = make(Group)
			await := func(bytes uint64) {
				a, began := &Applier{cfg: cfg}, time.Now()
				a.marks.Applied.Bytes = bytes
				if err := a.awaitCheckpointDue(t.Context()); err != nil || time.Since(began) > CheckpointInterval {
					t.Errorf("%s: a checkpoint after %v: %v", name, time.Since(began), err)
				}
				if time.Since(first) == CheckpointInterval {
					together.Add(1)
				}
			}
			copies.Go(func() { await(1) })
			time.Sleep(c.later + idleTimeout/2) // a copy that is handling a tick misses the call
			for range 2 * groupMax {
				copies.Go(func() { await(c.bytes) })
			}
			if copies.Wait(); together.Load() != c.together {
				t.Errorf("%s: %d checkpoints together, want %d", name, together.Load(), c.together)
			}
		})
	}
}
