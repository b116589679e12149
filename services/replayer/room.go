package replayer

import (
	"cmp"
	"context"
	"errors"
	"time"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

// fullWait is how long a full disk or journal at this site is waited for before it is tried
// again: a checkpoint may trim the journal meanwhile.
const fullWait = 500 * time.Millisecond

// whileFull calls store again while it finds no room at this site, and has status say so.
func (st *standing) whileFull(ctx context.Context, store func() error) error {
	for waited := false; ; waited = true {
		err := store()
		if !errors.Is(err, bus.ErrFull) || ctx.Err() != nil {
			if waited {
				st.setFull(nil)
			}
			return err
		}
		if !waited {
			st.dir.Log.Warn("there is no room at this site; following waits", "error", err)
		}
		st.setFull(err)
		if own := st.copy(); own != nil {
			own.Tail.Press()
		}
		wait.Sleep(ctx, fullWait)
	}
}

func (st *standing) setFull(why error) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.full = why
}

// WaitsForSpace reports whether a call of [Status.WhileFull] is waiting.
func (st *standing) WaitsForSpace() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.full != nil
}

// shortage says why nothing more can be followed for want of room here; nil when it can, or would
// if anything came.
func (st *standing) shortage() error {
	st.mu.Lock()
	full, own := st.full, st.own
	if full == nil && diskspace.FullDisk(st.err) != "" {
		full = st.err
	}
	st.mu.Unlock()
	if full == nil && own != nil {
		full = own.Journal.Frozen()
	}
	return cmp.Or(full, st.dir.Service.Bus.Room(diskspace.Release))
}

// fullDisk names the disk here that has no room for what is followed; empty for none.
func (st *standing) fullDisk() string { return diskspace.FullDisk(st.shortage()) }
