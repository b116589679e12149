package follow

import (
	"cmp"
	"context"
	"errors"
	"time"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

// fullRetryInterval is the pause between attempts to write to a full disk or journal. A checkpoint may trim the journal
// meanwhile.
const fullRetryInterval = 500 * time.Millisecond

// WhileFull retries store for as long as it fails for lack of space at this site, and shows that in the status.
func (st *Status) WhileFull(ctx context.Context, store func() error) error {
	for waited := false; ; waited = true {
		err := store()
		if !errors.Is(err, bus.ErrFull) || ctx.Err() != nil {
			if waited {
				st.setFull(nil)
			}
			return err
		}
		if !waited {
			st.dir.Log.Warn("there is no space at this site; following waits", "error", err)
		}
		st.setFull(err)
		if own := st.Copy(); own != nil {
			own.Tail.Press()
		}
		wait.Sleep(ctx, fullRetryInterval)
	}
}

func (st *Status) setFull(why error) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.full = why
}

// WaitsForSpace reports whether a call of [Status.WhileFull] is waiting.
func (st *Status) WaitsForSpace() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.full != nil
}

// Shortage returns the lack of space that blocks following, or would block it if a message arrived. It is nil
// otherwise.
func (st *Status) Shortage() error {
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

// FullDisk describes the local disk that has no space for received data. It is empty if there is none.
func (st *Status) FullDisk() string { return diskspace.FullDisk(st.Shortage()) }
