package replayer

import (
	"context"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/beat"
	"tidemark/internal/replica"
	"tidemark/internal/space"
)

// errSlot says that a copy has got a slot to be filled, after it waited for so long that another source may
// have to be followed by now.
var errSlot = fmt.Errorf("this copy has got a slot: %w", errLookAgain)

// inLine is where a follower stands in the site's line of first syncs and resyncs. But for waits only following
// uses it.
type inLine struct {
	asked, has bool
	left       chan struct{} // closed when the last slot was given back; nil: there was none
	waits      bool          // under the follower's lock
}

// awaitSlot waits until a copy may be filled, if it has to be. A source was found by then, and is not told yet:
// it would keep its journal for as long as the line takes, and what has no source is in nobody's way.
func (f *follower) awaitSlot(ctx context.Context, src *source, r *replica.Replica) error {
	if f.inLine.has || !unsynced(r) {
		return nil
	}
	if err := f.dir.Tenure.Check(ctx); err != nil { // it must not speak over who has the directory now
		return err
	}
	if f.inLine.left != nil {
		if err := awaitClosed(ctx, f.inLine.left); err != nil {
			return err
		}
	}
	if r.Syncing() { // it may have ended for want of room: others have some at their nodes
		if err := f.whileFull(ctx, func() error { return f.service.deps.Bus.Room(space.Data) }); err != nil {
			return err
		}
	}
	f.setWaits(true)
	defer f.setWaits(false)
	f.inLine.asked = true
	began := time.Now()
	while, cancel := src.while(ctx)
	defer cancel()
	if err := f.service.line.join(while, f.service.deps.Bus, f.queued(), r.Syncing()); err != nil {
		if src.ended.Err() != nil {
			err = errLost
		}
		return fmt.Errorf("wait for a slot: %w", err)
	}
	f.inLine.has = true
	if time.Since(began) > admitAge {
		return errSlot
	}
	return nil
}

// releaseSlot gives a slot back, or a place in the line. That is tried for as long as the service runs: nobody
// else would.
func (f *follower) releaseSlot() {
	if !f.inLine.asked {
		return
	}
	f.inLine.asked, f.inLine.has = false, false
	s, word, left := f.service, f.queued(), make(chan struct{})
	f.inLine.left = left
	s.followers.Go(func() {
		defer close(left)
		for {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(s.followers.Context()), askTime)
			err := s.line.leave(ctx, s.deps.Bus, word)
			cancel()
			if err == nil || s.followers.Context().Err() != nil {
				return
			}
			f.dir.Log.Warn("a slot to be copied is not given back yet", "error", err)
			beat.Sleep(s.followers.Context(), time.Second)
		}
	})
}

func (f *follower) queued() events.SyncQueued {
	return events.SyncQueued{Directory: f.dir.ID, Node: f.service.deps.Node.Name, Epoch: f.epoch.Load()}
}

func (f *follower) setWaits(waits bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.inLine.waits = waits
}
