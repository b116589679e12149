package replayer

import (
	"cmp"
	"context"
	"errors"
	"time"

	"tidemark/internal/beat"
	"tidemark/internal/bus"
	"tidemark/internal/space"
)

// fullWait is how long a full disk or journal at this site is waited for before it is tried
// again: a checkpoint may trim the journal meanwhile.
const fullWait = 500 * time.Millisecond

// whileFull calls store again while it finds no room at this site, and has status say so.
func (f *follower) whileFull(ctx context.Context, store func() error) error {
	for waited := false; ; waited = true {
		err := store()
		if !errors.Is(err, bus.ErrFull) || ctx.Err() != nil {
			if waited {
				f.setFull(nil)
			}
			return err
		}
		if !waited {
			f.dir.Log.Warn("there is no room at this site; following waits", "error", err)
		}
		f.setFull(err)
		if own := f.copy(); own != nil {
			own.Tail.Press()
		}
		beat.Sleep(ctx, fullWait)
	}
}

func (f *follower) setFull(why error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.full = why
}

// shortage says why nothing more can be followed for want of room here; nil when it can, or would
// if anything came.
func (f *follower) shortage() error {
	f.mu.Lock()
	full, own := f.full, f.own
	if full == nil && space.FullDisk(f.err) != "" {
		full = f.err
	}
	f.mu.Unlock()
	if full == nil && own != nil {
		full = own.Journal.Frozen()
	}
	return cmp.Or(full, f.service.deps.Bus.Room(space.Release))
}

// fullDisk names the disk here that has no room for what is followed; empty for none.
func (f *follower) fullDisk() string { return space.FullDisk(f.shortage()) }
