package journal

import (
	"cmp"
	"context"
	"time"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

// backgroundPart is the part of Timeouts.Full for which background work waits for room: long enough for trims and
// for histories to be cut, and so short that it gives back what it took before a writer's wait ends.
const backgroundPart = 3

// awaitRoom returns when background work may add so many bytes to images, and [fault.NoSpace] if that takes too
// long. wanted is asked meanwhile, and its error ends the wait. The directory does not count as full: its writers
// still have room.
func (w *writer) AwaitBackgroundSpace(ctx context.Context, disks *bus.Bus, bytes uint64, wanted func(context.Context) error) error {
	for began := w.now(); ; {
		full := disks.FitsBackground(bytes)
		if full == nil {
			return nil
		}
		if w.now().Sub(began) >= time.Duration(w.fullTime.Load())/backgroundPart {
			return fault.New(fault.NoSpace, "there is no room to copy more: %s", cmp.Or(diskspace.FullDisk(full), full.Error()))
		}
		w.tail.Press()
		if !wait.Sleep(ctx, fullRetryTime) {
			return ctx.Err()
		}
		if err := wanted(ctx); err != nil {
			return err
		}
	}
}

// giveBackCopies frees what a job has copied before it was cancelled or failed, so that the space is back when the
// job has ended. What cannot be done now is left to compaction.
func (w *worker) giveBackCopies(ctx context.Context) error {
	disks := w.dir.Service.Bus
	for more := true; more && disks.Room(diskspace.Recovery) == nil; {
		var err error
		if more, err = w.replica.Compactor().GiveBack(ctx); err != nil && ctx.Err() == nil {
			w.dir.Log.Warn("what a job has copied is given back later", "error", err)
		}
	}
	return ctx.Err()
}
