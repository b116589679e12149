package replayer

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/store"
)

// errSlot says that a copy has got a slot to be filled, after it waited for so long that another source may
// have to be followed by now.
var errSlot = fmt.Errorf("this copy has got a slot: %w", errLookAgain)

// slot is a directory's place in the site's line of first syncs and resyncs. One goroutine at a time awaits or
// releases it.
type slot struct {
	dir        *directory
	standing   *standing
	line       *line
	background background

	epoch      atomic.Uint64 // of the assignment
	room       fillRoom
	asked, has bool
	left       chan struct{} // closed when the last slot was given back; nil: there was none
}

// SetEpoch sets the epoch of the directory's assignment, which its records in the queue carry.
func (s *slot) SetEpoch(epoch uint64) { s.epoch.Store(epoch) }

// Granted reports whether the directory has a slot.
func (s *slot) Granted() bool { return s.has }

// await waits until a copy may be filled, if it has to be. A source was found by then, and is not told yet:
// it would keep its journal for as long as the line takes, and what has no source is in nobody's way.
func (s *slot) await(ctx context.Context, src *source, r *store.Store) error {
	if s.has || !unsynced(r) {
		return nil
	}
	if err := s.dir.Tenure.Check(ctx); err != nil { // it must not speak over who has the directory now
		return err
	}
	if s.left != nil {
		if err := awaitClosed(ctx, s.left); err != nil {
			return err
		}
	}
	if r.Syncing() || s.room.dropped > 0 { // it may have ended for want of room: others have some at their nodes
		if err := s.standing.whileFull(ctx, func() error { return s.checkRoom(r) }); err != nil {
			return err
		}
	}
	s.standing.setWaits(true)
	defer s.standing.setWaits(false)
	s.asked = true
	began := time.Now()
	while, cancel := src.while(ctx)
	defer cancel()
	if err := s.line.join(while, s.dir.Service.Bus, s.queued(), r.Syncing()); err != nil {
		if src.ended.Err() != nil {
			err = errLost
		}
		return fmt.Errorf("wait for a slot: %w", err)
	}
	s.has = true
	if time.Since(began) > admitAge {
		return errSlot
	}
	return nil
}

// checkRoom is [fillRoom.check] for the copy that is filled.
func (s *slot) checkRoom(r *store.Store) error {
	return s.room.check(s.dir.Service.Bus, r.Compactor().Used, s.dir.timeouts.Crowded, time.Now())
}

// release gives a slot back, or a place in the line. That is tried for as long as the service runs: nobody
// else would.
func (s *slot) release() {
	if !s.asked {
		return
	}
	s.asked, s.has = false, false
	running, word, left := s.background.Context(), s.queued(), make(chan struct{})
	s.left = left
	s.background.Go(func() {
		defer close(left)
		for {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(running), s.dir.timeouts.Request)
			err := s.line.leave(ctx, s.dir.Service.Bus, word)
			cancel()
			if err == nil || running.Err() != nil {
				return
			}
			s.dir.Log.Warn("a slot to be copied is not given back yet", "error", err)
			wait.Sleep(running, time.Second)
		}
	})
}

func (s *slot) queued() events.SyncQueued {
	return events.SyncQueued{Directory: s.dir.ID, Node: s.dir.Service.Node.Name, Epoch: s.epoch.Load()}
}
