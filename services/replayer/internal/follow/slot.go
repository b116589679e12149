package follow

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/wait"
	"tidemark/internal/store"
	"tidemark/services/replayer/internal/async"
	"tidemark/services/replayer/internal/syncqueue"
)

// ErrSlotGranted means that a copy got its slot after so long a wait that the source has to be selected again.
var ErrSlotGranted = fmt.Errorf("this copy was granted a slot: %w", ErrReconnect)

// Slot is a directory's place in the site's queue of first syncs and resyncs. Only one goroutine at a time may call
// Await and Release.
type Slot struct {
	dir        *Directory
	status     *Status
	queue      *syncqueue.Queue
	background async.Background

	epoch           atomic.Uint64 // of the assignment
	space           SpaceGuard
	joined, granted bool
	released        chan struct{} // closed when the last release has completed; nil before the first
}

// SetEpoch sets the epoch of the directory's assignment, which its records in the queue carry.
func (s *Slot) SetEpoch(epoch uint64) { s.epoch.Store(epoch) }

// Granted reports whether the directory has a slot.
func (s *Slot) Granted() bool { return s.granted }

// Await waits for a slot, the site's permission to run a first sync or resync, if the copy r still has to be filled.
// After a long wait it returns [ErrSlotGranted]: the slot is held, but the source must be selected again.
//
// Call Await after a source was found, so that a directory without a source blocks no other directory. Call it before
// registering at the source, so that the source does not retain its journal during the wait.
func (s *Slot) Await(ctx context.Context, src *Source, r *store.Store) error {
	if s.granted || !Unsynced(r) {
		return nil
	}
	if err := s.dir.Token.Check(ctx); err != nil { // a fenced node must not overwrite its successor's record
		return err
	}
	// An earlier Release may still be running in the background. It must end before the queue is joined again.
	if s.released != nil {
		if err := wait.For(ctx, s.released); err != nil {
			return err
		}
	}
	// The copy may have stopped for lack of space. It must not take a slot from a node that has space.
	if r.Syncing() || s.space.dropped > 0 {
		if err := s.status.WhileFull(ctx, func() error { return s.CheckSpace(r) }); err != nil {
			return err
		}
	}

	s.status.setQueued(true)
	defer s.status.setQueued(false)
	s.joined = true
	began := time.Now()
	waiting, cancel := src.bind(ctx)
	defer cancel()
	if err := s.queue.Join(waiting, s.dir.Service.Bus, s.record(), r.Syncing()); err != nil {
		if src.Ended.Err() != nil {
			err = errLost
		}
		return fmt.Errorf("wait for a slot: %w", err)
	}
	s.granted = true
	if time.Since(began) > AdmissionInterval {
		return ErrSlotGranted
	}
	return nil
}

// CheckSpace calls [SpaceGuard.Check] for the copy that is being filled.
func (s *Slot) CheckSpace(r *store.Store) error {
	return s.space.Check(s.dir.Service.Space, r.Compactor().Used, s.dir.Timeouts.Crowded, time.Now())
}

// Release gives up the directory's slot (its permission to run a first sync or resync), or its place in the queue for a
// slot. It retries in the background for as long as the service runs, because no other node would release the slot.
func (s *Slot) Release() {
	if !s.joined {
		return
	}
	s.joined = false
	s.granted = false
	running := s.background.Context()
	record := s.record()
	released := make(chan struct{})
	s.released = released
	s.background.Go(func() {
		defer close(released)
		for {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(running), s.dir.Timeouts.Request)
			err := s.queue.Leave(ctx, s.dir.Service.Bus, record)
			cancel()
			if err == nil || running.Err() != nil {
				return
			}
			s.dir.Log.Warn("releasing a sync slot failed; retrying", "error", err)
			wait.Sleep(running, time.Second)
		}
	})
}

func (s *Slot) record() events.SyncQueued {
	return events.SyncQueued{Directory: s.dir.ID, Node: s.dir.Service.Node.Name, Epoch: s.epoch.Load()}
}

// fillDisk is the disk on which a copy is filled. [bus.Space] implements it.
type fillDisk interface {
	Check(u diskspace.Use) error
	FitsBackground(bytes uint64) error
}

// SpaceGuard handles a first sync or resync that does not fit on the disk. Copying stops before it uses the disk's
// reserve, and resumes when there is space. If writers run out of space meanwhile, the unfinished copy is dropped, and
// starts again only when the disk has space for more than was dropped. It is not safe for concurrent use.
type SpaceGuard struct {
	shortSince time.Time // since when writers lack space; zero if they have some
	dropped    uint64    // size of the dropped copy, until that much space is free
}

// Check decides whether a first sync or resync has the disk space to continue. It returns nil if so, and [bus.ErrFull]
// if copying has to wait. If even the node's writers have lacked space for timeout, it returns [ErrStartOver], and the
// unfinished copy must be dropped to make room. used returns that copy's size. After a drop, copying may begin again
// only when that much space is free.
func (g *SpaceGuard) Check(disk fillDisk, used func() uint64, timeout time.Duration, now time.Time) error {
	err := disk.FitsBackground(g.dropped)
	if err == nil {
		*g = SpaceGuard{}
		return nil
	}
	var full *diskspace.FullError
	// Dropping the copy helps only if writers lack free bytes.
	lacksBytes := errors.As(err, &full) && full.Problem == ""
	if !lacksBytes || disk.Check(diskspace.Data) == nil {
		g.shortSince = time.Time{}
		return err
	}
	if g.shortSince.IsZero() {
		g.shortSince = now
	}
	if now.Sub(g.shortSince) < timeout {
		return err
	}
	bytes := used()
	if bytes == 0 {
		return err
	}
	*g = SpaceGuard{dropped: bytes}
	return fmt.Errorf("%w, and writers need the space: %w", full, ErrStartOver)
}
