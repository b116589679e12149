package store

import (
	"context"
	"errors"
	"sync"
	"syscall"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// StepBytes is about how much a step of [Compactor.Compact] or [Compactor.Pull] copies at most.
const StepBytes = 4 << 20

// stepSize bounds a step of compaction: the applier waits meanwhile.
type stepSize struct {
	bytes   uint64 // copied, about
	objects int    // moved
}

func defaultStep() stepSize { return stepSize{bytes: StepBytes, objects: 1024} }

// Compactor merges a replica's layers and cuts clones from their parents, a bounded step at a time.
type Compactor struct {
	core         *core
	progress     *progress
	layers       *layerStore
	catalogue    *catalogue
	trash        *Trash
	jobs         *Jobs
	past         *Past
	checkpointer *checkpointer

	disk  Disk // nil has room for everything
	step  stepSize
	holds int // calls of PinLayers in force; guarded by core.applying

	// Guarded by core.compacting.
	copied  uint64 // bytes, ever
	saved   work   // what was worked on after the last checkpoint that was taken here
	savedAt uint64 // copied then
	weighed work   // the pair that covered is about
	covered bool
	swept   sweep
	buffers sync.Pool // of copyBlocks: an idle directory keeps none
}

// Compact takes one bounded step of giving back the space that removed snapshots and
// cut-off parents hold, and reports whether there is more to do at once; what is left may have
// to wait for a moment with fewer writes. It changes no content and
// no version, is local and not logged, and writes go on between two steps. It does
// nothing while a first sync runs or has not caught up, nor while [Compactor.PinLayers]
// is in force. It makes checkpoints, the last of which removes the files that were merged away.
//
// A step that fails for want of space or by an error of the file has changed nothing.
func (c *Compactor) Compact(ctx context.Context) (more bool, err error) {
	if more, err := c.GiveBack(ctx); more || err != nil {
		return more, err
	}
	c.core.compacting.Lock()
	defer c.core.compacting.Unlock()
	return c.advance(ctx, false, c.nextWork)
}

// unsavedBytes is how much a job copies between two checkpoints at most: copying stands still during each.
const unsavedBytes = 1 << 30

// advance takes a step of the work that next finds. One in a hurry takes no checkpoint while it goes on with the
// same layers and the disk has room to spare. compacting is held.
func (c *Compactor) advance(ctx context.Context, hurry bool, next func(room) (work, error)) (more bool, err error) {
	if err := ctx.Err(); err != nil {
		return false, err
	}
	room := c.room()
	c.core.applying.Lock()
	w, err := next(room)
	doomed := len(c.layers.doomed) > 0 || len(c.layers.freed) > 0
	c.core.applying.Unlock()
	if err == nil && w == (work{}) && doomed { // a copy to which nothing is applied takes no other checkpoint
		_, err = c.checkpointer.checkpoint()
	}
	if err != nil || w == (work{}) {
		return false, err
	}
	// What merges is in the metadata before a byte moves, and so are most objects.
	if !hurry || w != c.saved || c.copied-c.savedAt >= unsavedBytes || room.spare < StepBytes {
		if _, err := c.checkpointer.checkpoint(); err != nil {
			return false, err
		}
		c.saved, c.savedAt = w, c.copied
	}
	c.core.checkpointing.Lock()
	defer c.core.checkpointing.Unlock()
	c.core.applying.Lock()
	defer c.core.applying.Unlock()
	if again, err := next(room); err != nil || again != w {
		return err == nil, err
	}
	if before := c.copied; !hurry && c.disk != nil && w.grows() { // a job counts for itself
		defer func() { c.disk.Wrote(int(c.copied - before)) }()
	}
	if w.lower == nil {
		w.upper.plan.begun = true
		_, err = c.pullStep(w.upper, StepBytes)
		more = err == nil
	} else {
		more, err = c.mergeStep(w.lower, w.upper)
	}
	if hurry && err != nil {
		return false, err // the job tells of it
	}
	return c.putOff(w, more, err)
}

// Pull takes one bounded step of copying into a clone's own layers what it still reads
// from its parent's, whether it was flattened or is about to be, and returns how many
// objects are left to be looked at. It changes no content and no version. It fails with
// the code not_ready while compaction may not run: see [Compactor.Compact].
func (c *Compactor) Pull(ctx context.Context, image events.ImageID) (left uint64, err error) {
	_, left, err = c.PullBytes(ctx, image, StepBytes)
	return left, err
}

// PullBytes is Pull of about most bytes, and says how many it has copied. A layer that is shared with another
// directory stays as it is: compaction pulls it when it is shared no more.
func (c *Compactor) PullBytes(ctx context.Context, image events.ImageID, most uint64) (bytes, left uint64, err error) {
	err = c.copying(ctx, func() (err error) {
		img := c.catalogue.images[image]
		if img == nil {
			return fault.New(fault.NotFound, "pull image %d: %w", image, ErrNotFound)
		}
		if l, before := img.root(), c.copied; l.parent != nil && !l.shared() {
			left, err = c.pullStep(l, most)
			bytes = c.copied - before
		}
		return err
	})
	return bytes, left, err
}

// copying calls step, which copies blocks to where a layer has none, while nothing is applied.
func (c *Compactor) copying(ctx context.Context, step func() error) error {
	c.core.compacting.Lock()
	defer c.core.compacting.Unlock()
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := c.saveRaised(); err != nil {
		return err
	}
	c.core.applying.Lock()
	defer c.core.applying.Unlock()
	if err := c.core.usable(); err != nil {
		return err
	}
	if c.held() {
		return errHeld()
	}
	return step()
}

// saveRaised takes a checkpoint if the last one has objects in layers from which they were
// moved up since: what is pulled would be written over them. So it does when much was copied. compacting is held.
func (c *Compactor) saveRaised() error {
	c.core.checkpointing.Lock() // one that is under way has not saved anything yet
	c.core.applying.Lock()
	raised := c.layers.raised
	c.core.applying.Unlock()
	c.core.checkpointing.Unlock()
	if !raised && c.copied-c.savedAt < unsavedBytes {
		return nil
	}
	c.savedAt = c.copied
	_, err := c.checkpointer.checkpoint()
	return err
}

// PinLayers keeps layers from being merged until release is called, once or more: a
// source of a first sync holds it from [Store.SyncStart] until the last object is copied.
func (c *Compactor) PinLayers() (release func()) {
	c.core.applying.Lock()
	defer c.core.applying.Unlock()
	c.holds++
	var once sync.Once
	return func() {
		once.Do(func() {
			c.core.applying.Lock()
			defer c.core.applying.Unlock()
			c.holds--
		})
	}
}

// held reports whether layers have to stay as they are.
func (c *Compactor) held() bool { return c.holds > 0 || !c.progress.consistent() }

// work is what compaction does next: it merges two layers, or pulls into the upper one what
// it shows of those below it.
type work struct{ lower, upper *layer }

// nextWork finds the lowest pair of layers that are to become one, else a layer that is to
// be cut from those of another image, of those that there is room for. applying is held.
func (c *Compactor) nextWork(r room) (work, error) {
	if err := c.core.usable(); err != nil || c.held() {
		return work{}, err
	}
	left := layerSet{} // to the job that merges them at its pace
	for _, j := range c.jobs.open() {
		if img := c.catalogue.images[j.Intent.Image]; img != nil && j.State() == events.JobIsFinalizing {
			left.add(img.active)
		}
	}
	var found work
	mergeable := c.mergeable()
	for _, l := range c.layers.byID {
		if p := l.parent; p != nil && !left[l] && (found.lower == nil || p.id < found.lower.id) && mergeable(l) && r.fitsMerge(work{p, l}) {
			found = work{p, l}
		}
	}
	if found.lower != nil {
		return found, nil
	}
	for _, img := range c.catalogue.images {
		l := img.root()
		cut := img.parent == nil && !img.grafted && l.parent != nil && !l.stuck
		if cut && (found.upper == nil || l.id < found.upper.id) && !l.shared() && c.fitsPull(img, r) {
			found.upper = l
		}
	}
	return found, nil
}

// copiedOutPart is the part of a layer's size up to which a shared one below it is merged into it.
const copiedOutPart = 4

// mergeable returns what reports whether a layer and the one below it are to become one. A file that is shared
// with another directory is copied out of only if it is by far the smaller one: each merge makes the next layer
// below the smaller one, and a clone that is only looked at would come to cost its source's size.
func (c *Compactor) mergeable() func(upper *layer) bool {
	kept, children := c.catalogue.snapshotted(), make(map[*layer]int, len(c.layers.byID))
	for _, l := range c.layers.byID {
		children[l.parent]++
	}
	return func(upper *layer) bool {
		lower := upper.parent
		switch {
		case lower == nil || upper.stuck || kept[lower] || c.past.held[lower.id] > 0 || children[lower] != 1:
			return false
		case lower.used <= upper.used:
			return !upper.shared() && (lower.used <= upper.used/copiedOutPart || !lower.shared())
		}
		return !lower.shared()
	}
}

// root returns the lowest layer that is the image's own: a clone's stands on its parent's.
func (img *Image) root() *layer {
	l := img.active
	for l.parent != nil && l.parent.owner == img.id {
		l = l.parent
	}
	return l
}

// putOff decides what becomes of a step of compaction that has failed, and so has changed
// nothing. Compaction only gives space back: a file that cannot be read or written is no reason
// to stop serving what can. Its layers stay as they are until the copy is opened anew; where
// there is no space, the same step is tried again later. applying is held.
func (c *Compactor) putOff(w work, more bool, err error) (bool, error) {
	switch {
	case err == nil || c.core.usable() != nil:
		return more, err
	case lasting(err):
		w.upper.stuck = true
		return true, nil
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return false, nil
	}
	return more, err
}
