package writer

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/job"
	"tidemark/internal/proto/hints"
)

const (
	// stepBytes is how much the background work of a directory writes between two pauses.
	stepBytes = 1 << 20
	// pauseFactor is the ratio of a pause to the time that the step took to reach the disk. pauseMax bounds both.
	pauseFactor = 4
	pauseMax    = time.Second
)

// background is the state of a writer's background work.
type background struct {
	mu     sync.Mutex
	images []events.ImageID // one element for each call of [Writer.BeginBackground]
	// firstRefusal and lastRefusal are those of the current shortage of space.
	firstRefusal, lastRefusal time.Time

	pacing  sync.Mutex // held during a pause, so that concurrent changes wait too
	stepped int        // the bytes of the current step
}

// BeginBackground makes the writes to an image count as background work, such as a restore or an import, until end is
// called. Such writes pause while guests write. On a disk that fills up, they fail with [fault.NoSpace] early, while
// there is still space for guests. The caller must then remove the image.
func (w *Writer) BeginBackground(image events.ImageID) (end func()) {
	b := &w.background
	b.mu.Lock()
	defer b.mu.Unlock()
	b.images = append(b.images, image)
	return sync.OnceFunc(func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		i := slices.Index(b.images, image)
		b.images = slices.Delete(b.images, i, i+1)
	})
}

func (b *background) has(image events.ImageID) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Contains(b.images, image)
}

// yield slows background work down while guests are writing. It is called before each background change, of n bytes.
// After each stepBytes of such changes, it calls drain to wait until they are on the disk, and then pauses for a
// multiple of the time that this took. The pace therefore follows the disk's speed, and no backlog builds up that would
// delay a guest's flush.
func (b *background) yield(ctx context.Context, load *job.Load, n int, drain func(context.Context) error) {
	b.pacing.Lock()
	defer b.pacing.Unlock()
	began := time.Now()
	if !load.GuestsWrite(began) {
		return
	}
	if b.stepped >= stepBytes {
		limited, cancel := context.WithTimeout(ctx, pauseMax)
		defer cancel()
		_ = drain(limited) // if the applier has failed, so does the change
		busy := time.Since(began)
		pause := load.SharedPause(job.Rule{PauseFactor: pauseFactor, PauseMax: pauseMax}, busy, time.Now())
		wait.Sleep(ctx, pause)
		b.stepped = 0
	}
	b.stepped += n
}

// refused records that a background change has found no space, and returns how long this shortage of space has lasted.
// All changes share that duration, so that those queued after a failed change do not each wait for a full timeout. If
// no change was refused for longer than timeout, a new shortage begins.
func (b *background) refused(now time.Time, timeout time.Duration) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	if now.Sub(b.lastRefusal) > timeout {
		b.firstRefusal = now
	}
	b.lastRefusal = now
	return now.Sub(b.firstRefusal)
}

// admitted ends the current shortage, because a change has found space.
func (b *background) admitted() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.lastRefusal = time.Time{}
}

// reserveChange waits for a quorum and for space, and reserves space for a change, or for the whole run that begins
// with it. It reserves n bytes of entries through reserveMemory, and growth bytes in the store's files. Two kinds of
// writes need more free space than a guest's, so that they fail first: writes to an expendable journal (that of a
// drill's clone), and background work such as a restore. Background work also pauses while guests write.
func (w *Writer) reserveChange(ctx context.Context, c *Change, n, growth int, reserveMemory func(context.Context, int) error) error {
	switch {
	case w.expendable && c.spaceClass() == diskspace.Data:
		return w.reserveBackground(ctx, diskspace.History, n, growth, reserveMemory)
	case !w.background.has(c.Image.ID()): // a guest's change
		w.load.GuestWrote(time.Now())
	case c.spaceClass() == diskspace.Data: // background work that needs space
		w.background.yield(ctx, w.load, n, w.applier.Drain)
		return w.reserveBackground(ctx, diskspace.Background, n, growth, reserveMemory)
	}
	return w.reserve(ctx, c.spaceClass(), n, growth, reserveMemory)
}

// reserveBackground reserves n bytes of entries and growth bytes in the store's files for a write that must leave more
// space free than a guest's write. The class u determines how much. It reserves as for a guest, and keeps the
// reservation only if the disks still have enough space for u. It also checks the disks beforehand, because a
// reservation that has to be undone could meanwhile block guests, and report a shortage that they do not have. It
// retries until the timeout for background work has passed.
func (w *Writer) reserveBackground(
	ctx context.Context, u diskspace.Use, n, growth int, reserveMemory func(context.Context, int) error,
) error {
	arrived := w.now()
	for {
		full := cmp.Or(w.disks.Check(u), w.disks.FitsBackground(uint64(n+growth)))
		if full == nil {
			if err := w.reserve(ctx, diskspace.Data, n, growth, reserveMemory); err != nil {
				return err
			}
			if full = w.disks.Check(u); full == nil {
				w.background.admitted()
				return nil
			}
			w.unreserve(n, growth)
		}

		now := w.now()
		timeout := w.backgroundTimeout()
		shortage := w.background.refused(now, timeout)
		if now.Sub(arrived) >= timeout || shortage >= timeout {
			return noRoomToCopy(full)
		}
		if err := w.awaitTrim(ctx); err != nil {
			return err
		}
		if err := w.Err(); err != nil {
			return err
		}
	}
}

// backgroundTimeout returns how long background work waits for space. That is long enough for journals and histories to
// be trimmed, and short enough for the work to free its space before writers time out.
func (w *Writer) backgroundTimeout() time.Duration { return time.Duration(w.fullTimeout.Load()) / 3 }

// noRoomToCopy returns the error of background work that has found no space. The text mentions the journals because
// removing the failed work does not free a journal's end, which recovery from a power failure needs.
func noRoomToCopy(full error) error {
	return fault.New(fault.NoSpace, "there is no room to copy more: %s; even an empty directory keeps the end of its journal: `%s` shows that space, and `%s` frees it",
		cmp.Or(prose.Plain(diskspace.FullDisk(full)), prose.Of(full)), hints.Command("df"), hints.Command("dir", "remove", "POOL/DIR"))
}
