package journal

import (
	"cmp"
	"context"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
	"tidemark/services/journal/internal/notify"
)

// fullTold is how long changes may wait for room before that is told: a checkpoint and a trim
// make room all the time where disk or journal are small.
const fullTold = time.Second

// intake keeps changes out while there is no room for them: before they have a place in the
// log, so that they hold up none of those that make room. It lets them wait together: when
// Timeouts.Full has passed since there was room last, they are refused at once until there is
// some again.
type intake struct {
	mu sync.Mutex
	// since is from when on changes of a use are kept out; zero: they are let in.
	since [diskspace.Recovery + 1]time.Time
	// largest is how many bytes a change had at most that was kept out since there was room.
	largest int
	// kept is signalled when changes begin to be kept out.
	kept chan struct{}
}

// use says what room a change wants.
func (c *change) use() diskspace.Use {
	if _, frees := c.event.(events.Discarded); frees {
		return diskspace.Release
	}
	return diskspace.Data
}

// growth returns by how much a change may have files grow beside its data.
func (w *writer) growth(c *change) int { return w.replica.Growth(events.Entry{Event: c.event}) }

// giveBack gives back what letIn has promised.
func (w *writer) giveBack(n, grows int) {
	w.tail.Return(n)
	w.tail.Grow(-grows)
}

// letIn returns when there is a quorum, and room for n more bytes, and for files that grow by others beside
// them, and promises it. memory promises that of the tail.
func (w *writer) letIn(ctx context.Context, u diskspace.Use, n, grows int, memory func(context.Context, int) error) error {
	came := w.now()
	for {
		if err := w.pass(ctx, u); err != nil {
			return err
		}
		if err := memory(ctx, n); err != nil {
			return err
		}
		w.tail.Grow(grows)
		full := w.log.Room(w.intake.now(u), w.tail.Promised())
		if full == nil {
			w.roomFor(u)
			return nil
		}
		w.giveBack(n, grows)
		if err := w.keepOut(ctx, u, n, came, full); err != nil {
			return err
		}
	}
}

// awaitRoom is letIn for what is small.
func (w *writer) awaitRoom(ctx context.Context, u diskspace.Use) error {
	return w.letIn(ctx, u, 0, 0, func(context.Context, int) error { return nil })
}

// roomFor notes that there is room for a use, and so for those that need less free space.
func (w *writer) roomFor(u diskspace.Use) {
	w.intake.mu.Lock()
	was := w.intake.since[u]
	clear(w.intake.since[u:])
	if u == diskspace.Data {
		w.intake.largest = 0
	}
	w.intake.mu.Unlock()
	if u == diskspace.Data && !was.IsZero() {
		w.full(nil)
	}
}

// keepOut has a change of n bytes that came at a moment wait a little for room, or returns an
// error when that has been in vain for too long: there may be room for others, which are smaller.
func (w *writer) keepOut(ctx context.Context, u diskspace.Use, n int, came time.Time, full error) error {
	if err := w.failed(); err != nil {
		return err
	}
	now := w.now()
	waited := max(now.Sub(came), now.Sub(w.intake.keep(u, n, now)))
	most := time.Duration(w.fullTime.Load())
	if waited >= min(fullTold, most) {
		w.full(full)
		// Room may have returned since. Only the end of a shortage for data takes the report back.
		w.intake.keep(diskspace.Data, n, now)
	}
	if waited >= most {
		return fault.New(fault.NoSpace, "there is no room: %w", full)
	}
	w.tail.Press()
	again := time.NewTimer(fullRetryTime)
	defer again.Stop()
	select {
	case <-w.tail.Changed():
	case <-again.C:
	case <-ctx.Done():
		return ctx.Err()
	}
	return nil
}

// now returns what room is to be asked for by a change of a use: more, once that was refused, or
// it would be refused again after the next one.
func (i *intake) now(u diskspace.Use) diskspace.Use {
	i.mu.Lock()
	defer i.mu.Unlock()
	if u == diskspace.Data && !i.since[u].IsZero() {
		return diskspace.Again
	}
	return u
}

// keep notes that a change of n bytes is kept out, and returns since when those of its use have
// been.
func (i *intake) keep(u diskspace.Use, n int, now time.Time) time.Time {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.largest = max(i.largest, n)
	if i.since[u].IsZero() {
		i.since[u] = now
		notify.Send(i.kept)
	}
	return i.since[u]
}

// fits reports whether there is room for each change that was kept out.
func (w *writer) fits(ctx context.Context) bool {
	w.intake.mu.Lock()
	n := w.intake.largest
	w.intake.mu.Unlock()
	if w.tail.Room(ctx, n) != nil {
		return false
	}
	defer w.tail.Return(n)
	return w.log.Room(diskspace.Again, w.tail.Promised()) == nil
}

// watchRoom notices that there is room again, also when nobody asks for any, until ctx ends.
func (w *writer) watchRoom(ctx context.Context) error {
	for {
		select {
		case <-w.intake.kept:
		case <-ctx.Done():
			return nil
		}
		for !w.fits(ctx) && ctx.Err() == nil {
			wait.Sleep(ctx, fullRetryTime)
		}
		w.roomFor(diskspace.Data)
	}
}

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

// backgroundPart is the part of Timeouts.Full for which background work waits for room: long enough for trims and
// for histories to be cut, and so short that it gives back what it took before a writer's wait ends.
const backgroundPart = 3
