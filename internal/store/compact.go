package store

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"syscall"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
)

// StepBytes is the approximate limit of what one step of [Compactor.Compact] or [Compactor.PullBytes] copies.
const StepBytes = 4 << 20

// stepSize bounds a step of compaction, because the step blocks the applier.
type stepSize struct {
	bytes   uint64 // approximate limit of bytes copied
	objects int    // limit of objects moved
}

func defaultStep() stepSize { return stepSize{bytes: StepBytes, objects: 1024} }

// checkpointer is the part of a [Store] that compaction needs to make its work durable.
type checkpointer interface {
	checkpoint() (events.Mark, error)
	gatherCheckpoint() (*checkpointData, error)
	commitCheckpoint(snap *checkpointData) (events.Mark, error)
}

// Compactor merges a store's layers and detaches clones from their parents, in bounded steps.
type Compactor struct {
	core          *core
	progress      *progress
	layers        *layerStore
	catalogue     *catalogue
	trash         *Trash
	jobs          *Jobs
	restorePoints *RestorePoints
	checkpointer  checkpointer

	disk Disk // nil: unlimited space
	step stepSize
	pins int // unreleased calls of PinLayers; guarded by core.applying

	// Guarded by core.compacting.
	copied       uint64 // total bytes
	saved        work   // the work for which the compactor took its last checkpoint
	savedAt      uint64 // the value of copied at that checkpoint
	measured     work   // the pair for which lowerCovered was computed: see movesUp
	lowerCovered bool
	swept        surplusSweep
	buffers      sync.Pool // for copyBlocks; pooled so that an idle directory retains none
}

// Compact takes one bounded step towards freeing the space that removed snapshots and the former parents of flattened
// clones occupy. more reports whether another step can follow at once. Work may remain even if more is false, because a
// merge may have to wait until there are fewer writes.
//
// Compaction changes no content and no version. It affects only this copy, and is not in the journal. Writes continue
// between steps. Compact takes checkpoints, the last of which removes the files of merged layers. It does nothing while
// a first sync runs or has not caught up, while the store recovers, or while layers are pinned ([Compactor.PinLayers]).
//
// A step that fails for lack of space or with a file error has changed nothing.
func (c *Compactor) Compact(ctx context.Context) (more bool, err error) {
	if more, err := c.FreeSurplus(ctx); more || err != nil {
		return more, err
	}
	c.core.compacting.Lock()
	defer c.core.compacting.Unlock()
	return c.advance(ctx, false, c.nextWork)
}

// unsavedBytes is the most that a job copies between two checkpoints. Copying pauses during each checkpoint.
const unsavedBytes = 1 << 30

// advance takes one step of compaction. next chooses the work: two layers to merge, or a layer into which to copy its
// ancestors' data (a pull). It returns the zero work if there is nothing to do. more reports whether another step can
// follow at once.
//
// A checkpoint normally precedes the step. forJob is true if a user's job drives the work. The checkpoint is then
// skipped as long as the job works on the same layers, has copied less than unsavedBytes since the last checkpoint, and
// the disk has spare space. A job also gets every error, whereas background compaction tolerates some (see
// handleStepError). The caller holds core.compacting.
func (c *Compactor) advance(ctx context.Context, forJob bool, next func(spaceBudget) (work, error)) (more bool, err error) {
	if err := ctx.Err(); err != nil {
		return false, err
	}

	budget := c.budget()
	c.core.applying.Lock()
	w, err := next(budget)
	var empty []work
	if !forJob && w.movesNothing() {
		empty = c.emptyMerges()
	}
	reclaimable := len(c.layers.dropped) > 0 || len(c.layers.freed) > 0
	c.core.applying.Unlock()
	idle := w == (work{})
	// Only a checkpoint frees dropped layers and freed blocks, and an idle store would take none.
	if err == nil && idle && reclaimable {
		_, err = c.checkpointer.checkpoint()
	}
	if err != nil || idle {
		return false, err
	}

	// The checkpoint puts the layers to be merged, and most of their objects, into the metadata before any data moves.
	maySkipCheckpoint := forJob && w == c.saved && c.copied-c.savedAt < unsavedBytes && budget.spare >= StepBytes
	if !maySkipCheckpoint {
		if _, err := c.checkpointer.checkpoint(); err != nil {
			return false, err
		}
		c.saved = w
		c.savedAt = c.copied
	}

	c.core.checkpointing.Lock()
	defer c.core.checkpointing.Unlock()
	c.core.applying.Lock()
	defer c.core.applying.Unlock()
	again, err := next(budget)
	if err != nil {
		return false, err
	}
	if again != w { // the work to do has changed while core.applying was unlocked
		return true, nil
	}
	if len(empty) > 0 {
		return true, c.mergeEmpty(empty)
	}

	if !forJob && c.disk != nil && w.grows() { // a job does its own accounting
		before := c.copied
		defer func() { c.disk.Wrote(int(c.copied - before)) }()
	}
	if w.lower == nil {
		w.upper.plan.begun = true
		_, err = c.pullStep(w.upper, StepBytes)
		more = err == nil
	} else {
		more, err = c.mergeStep(w.lower, w.upper)
	}
	if forJob && err != nil {
		return false, err // the job reports it
	}
	return c.handleStepError(w, more, err)
}

// PullBytes takes one step of making a clone independent of its parent: it copies into the clone's own layers about
// maxBytes of the data that the clone still reads from the parent. It returns how many bytes it has copied, and how
// many objects remain to be examined. It does nothing if the receiving layer's file is shared with another directory.
// Compaction copies the data later, once the file is no longer shared. It changes no content and no version.
// It fails with the code not_ready while compaction may not run: see [Compactor.Compact].
func (c *Compactor) PullBytes(ctx context.Context, image events.ImageID, maxBytes uint64) (bytes, left uint64, err error) {
	err = c.copyStep(ctx, func() (err error) {
		img := c.catalogue.images[image]
		if img == nil {
			return fault.New(fault.NotFound, "pull image %d: %w", image, ErrNotFound)
		}
		if l := img.root(); l.parent != nil && !l.shared() {
			before := c.copied
			left, err = c.pullStep(l, maxBytes)
			bytes = c.copied - before
		}
		return err
	})
	return bytes, left, err
}

// copyStep prepares for and calls step, which copies data into unallocated blocks of a layer. It takes a checkpoint
// first if necessary, and holds core.compacting and core.applying during the call. It fails instead while the layers
// must stay unchanged, as during a first sync or a recovery.
func (c *Compactor) copyStep(ctx context.Context, step func() error) error {
	c.core.compacting.Lock()
	defer c.core.compacting.Unlock()
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := c.checkpointBeforeCopy(); err != nil {
		return err
	}
	c.core.applying.Lock()
	defer c.core.applying.Unlock()
	if err := c.core.usable(); err != nil {
		return err
	}
	if c.pinned() {
		return errPinned()
	}
	return step()
}

// checkpointBeforeCopy takes a checkpoint if one is needed before data are copied into the free blocks of a layer.
//
// One is needed if a merge has moved objects to an upper layer since the last checkpoint. Their old blocks are free in
// memory, but the stored metadata still point to them. So the copy could overwrite blocks that are read again after a
// crash. A checkpoint is also taken once unsavedBytes have been copied. The caller holds core.compacting.
func (c *Compactor) checkpointBeforeCopy() error {
	c.core.checkpointing.Lock() // wait for a running checkpoint, which has not committed yet
	c.core.applying.Lock()
	movedUp := c.layers.movedUp
	c.core.applying.Unlock()
	c.core.checkpointing.Unlock()
	if !movedUp && c.copied-c.savedAt < unsavedBytes {
		return nil
	}
	c.savedAt = c.copied
	_, err := c.checkpointer.checkpoint()
	return err
}

// PinLayers prevents layers from being merged until release is called. Further calls of release do nothing. The source
// of a first sync pins its layers from [Store.SyncStart] until the last object is copied.
func (c *Compactor) PinLayers() (release func()) {
	c.core.applying.Lock()
	defer c.core.applying.Unlock()
	c.pins++
	var once sync.Once
	return func() {
		once.Do(func() {
			c.core.applying.Lock()
			defer c.core.applying.Unlock()
			c.pins--
		})
	}
}

// pinned reports whether layers must stay unchanged: a caller of [Compactor.PinLayers] is copying them, this store's
// own first sync has not caught up, or the store is recovering from a crash.
func (c *Compactor) pinned() bool {
	return c.pins > 0 || !c.progress.consistent() || c.core.recovering.Load()
}

// work is a task of compaction: merging two layers or, if lower is nil, pulling its ancestors' visible data into upper.
type work struct{ lower, upper *layer }

// nextWork chooses what background compaction does next. It prefers to merge two layers, and takes the pair with the
// oldest lower layer. Failing that, it returns the lowest layer of a flattened clone that still reads from its former
// parent, so that those data are copied in (a pull). It returns the zero work if there is nothing to do.
//
// It considers only work that fits the budget of disk space, and may abandon a pull that no longer fits: see admitPull.
// The caller holds core.applying.
func (c *Compactor) nextWork(budget spaceBudget) (work, error) {
	if err := c.core.usable(); err != nil || c.pinned() {
		return work{}, err
	}
	var found work
	leftToJob := c.leftToJobs()
	mergeable := c.mergeable()
	for _, l := range c.layers.byID {
		if l.parent == nil || leftToJob[l] {
			continue
		}
		merge := work{lower: l.parent, upper: l}
		lowestSoFar := found.lower == nil || merge.lower.id < found.lower.id
		if lowestSoFar && mergeable(l) && budget.fitsMerge(merge) {
			found = merge
		}
	}
	if found.lower != nil {
		return found, nil
	}

	for _, img := range c.catalogue.images {
		l := img.root()
		// A grafted image was put on other images' layers by a commit or a restore, and stays on them.
		hasNoParentImage := img.parent == nil && !img.grafted
		detachable := hasNoParentImage && l.parent != nil && !l.stuck
		lowestSoFar := found.upper == nil || l.id < found.upper.id
		if detachable && lowestSoFar && !l.shared() && c.admitPull(img, budget) {
			found.upper = l
		}
	}
	return found, nil
}

// leftToJobs returns the layers that background compaction must not merge, because a job in its final phase merges them
// at the job's own rate. The caller holds core.applying.
func (c *Compactor) leftToJobs() layerSet {
	left := layerSet{}
	for _, j := range c.jobs.open() {
		if img := c.catalogue.images[j.Intent.Image]; img != nil && j.State() == events.JobIsFinalizing {
			left.add(img.active)
		}
	}
	return left
}

// emptyMergesMax is how many merges that move nothing share one step, and so one checkpoint. A dropped restore point
// leaves such a merge for each idle image.
const emptyMergesMax = 128

// movesNothing reports whether the work is a merge that only drops an empty layer.
func (w work) movesNothing() bool {
	if w.lower == nil {
		return false // a pull
	}
	if !w.lower.objects.any() {
		return true
	}
	// An empty upper layer is the one to be dropped only if the lower layer is larger: see movesUp.
	return w.lower.used > 0 && !w.upper.objects.any()
}

// emptyMerges returns the pairs of layers that can be merged without copying data, because one of the two is empty. It
// returns at most emptyMergesMax pairs, those with the oldest layers first. The caller holds core.applying.
func (c *Compactor) emptyMerges() (all []work) {
	leftToJob := c.leftToJobs()
	mergeable := c.mergeable()
	for _, l := range c.layers.byID {
		w := work{lower: l.parent, upper: l}
		if !leftToJob[l] && mergeable(l) && w.movesNothing() {
			all = append(all, w)
		}
	}
	slices.SortFunc(all, func(a, b work) int { return cmp.Compare(a.lower.id, b.lower.id) })
	return all[:min(len(all), emptyMergesMax)]
}

// mergeEmpty carries out those of the planned merges that are still possible and still copy no data.
//
// The merges must have been planned before the last checkpoint. After a merge, entries may write to the lower layer's
// file. So the stored metadata must already say that no snapshot or restore point references that layer, or a crash
// would bring back a snapshot with changed content. The caller holds core.checkpointing and core.applying.
func (c *Compactor) mergeEmpty(planned []work) error {
	for _, w := range c.emptyMerges() {
		// An earlier merge of this loop may have dropped w.lower, in which case w.upper has another parent now.
		if !slices.Contains(planned, w) || w.upper.parent != w.lower {
			continue
		}
		if _, err := c.mergeStep(w.lower, w.upper); err != nil {
			return err
		}
	}
	return nil
}

// sharedSizeDivisor limits merges out of a shared layer: its data may be at most 1/sharedSizeDivisor of the upper's.
const sharedSizeDivisor = 4

// mergeable returns a function that reports whether a layer should be merged with its parent. That requires that no
// snapshot, restore point or other layer uses the parent.
//
// A file that is shared with another directory cannot be written to, so it must not be the larger of the two, which
// receives the data. Data are copied out of a shared parent only if that parent is by far the smaller layer. Without
// this limit, each merge would enlarge the upper layer enough to absorb the next one down, and a cloned directory that
// is only read would grow to the size of its source.
func (c *Compactor) mergeable() func(upper *layer) bool {
	kept := c.catalogue.snapshotted()
	children := make(map[*layer]int, len(c.layers.byID))
	for _, l := range c.layers.byID {
		children[l.parent]++
	}
	return func(upper *layer) bool {
		lower := upper.parent
		if lower == nil || upper.stuck { // stuck: an earlier step has failed with a permanent error
			return false
		}
		referenced := kept[lower] || c.restorePoints.layerRefs[lower.id] > 0
		if referenced || children[lower] != 1 {
			return false
		}

		// The larger layer receives the data, so its file must not be shared.
		if lower.used > upper.used {
			return !lower.shared()
		}
		lowerIsFarSmaller := lower.used <= upper.used/sharedSizeDivisor
		return !upper.shared() && (lowerIsFarSmaller || !lower.shared())
	}
}

// root returns the lowest layer that belongs to the image. In a clone, its parent belongs to another image.
func (img *Image) root() *layer {
	l := img.active
	for l.parent != nil && l.parent.owner == img.id {
		l = l.parent
	}
	return l
}

// handleStepError turns the results of a compaction step on the work w into the results of [Compactor.Compact]. A
// failed step has changed nothing, and compaction only frees space. So one failing file is no reason to stop serving
// the other images, and three kinds of error are swallowed.
//
// After a permanent error, w's layers are left alone until the store is reopened, and other work may follow at once.
// After a lack of space, or an unreadable block, the step is retried later. The caller holds core.applying.
func (c *Compactor) handleStepError(w work, more bool, err error) (bool, error) {
	switch {
	case err == nil || c.core.usable() != nil:
		return more, err
	case errors.As(err, new(*BadBlockError)): // see copyBlocks
		return false, nil
	case isPermanent(err):
		w.upper.stuck = true
		return true, nil
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return false, nil
	}
	return more, err
}

// Idle reports whether [Compactor.Compact] has nothing to do until another entry is applied. It is false while there is
// work that is merely blocked, for example by a file that is shared with another directory. Such an obstacle can
// disappear without any entry, so the caller must try again.
func (c *Compactor) Idle() bool {
	c.core.applying.Lock()
	defer c.core.applying.Unlock()
	awaitsFreeing := len(c.layers.dropped) > 0 || len(c.trash.images) > 0 || len(c.jobs.surplus) > 0
	if c.pinned() || awaitsFreeing {
		return false
	}
	kept := c.catalogue.snapshotted()
	for _, l := range c.layers.byID {
		if l.parent != nil && !kept[l.parent] {
			return false
		}
	}
	for _, img := range c.catalogue.images {
		if img.parent == nil && !img.grafted && img.root().parent != nil { // flattened, but not pulled yet
			return false
		}
	}
	return true
}

// Disk is the space accounting of the disk that holds a store's files.
type Disk interface {
	// Check returns an error while no more may be written for a use.
	Check(u diskspace.Use) error
	// SpareBackground returns how many bytes background work could still add.
	SpareBackground() uint64
	// Wrote accounts for added bytes.
	Wrote(bytes int)
}

// KeepWithin makes [Compactor.Compact] and [Compactor.Merge] respect a disk's space reserve. Call it before them.
func (c *Compactor) KeepWithin(disk Disk) { c.disk = disk }

// spaceBudget is the disk space available to one step of compaction.
type spaceBudget struct {
	spare  uint64 // bytes that may be added permanently
	merges bool   // a merge that frees what it copies may take a step
}

// budget queries the disk. That can block, so applying is not held.
func (c *Compactor) budget() spaceBudget {
	if c.disk == nil {
		return spaceBudget{spare: math.MaxUint64, merges: true}
	}
	return spaceBudget{spare: c.disk.SpareBackground(), merges: c.disk.Check(diskspace.Release) == nil}
}

// grows reports whether the work takes additional disk space for good, because the source of the copied data cannot be
// freed. That is so when data are copied from a parent image into a clone (lower is nil), and when a file is shared
// with another directory.
func (w work) grows() bool { return w.lower == nil || w.lower.shared() || w.upper.shared() }

// fitsMerge reports whether the disk has enough space for a step of the merge w. Most merges free what they copy. For a
// merge that takes additional space for good, all data to be copied must fit, because a merge cannot be undone.
func (b spaceBudget) fitsMerge(w work) bool {
	if !b.merges {
		return false
	}
	if !w.grows() {
		return true
	}
	toCopy := min(w.lower.used, w.upper.used) * BlockSize
	return toCopy <= b.spare
}

// admitPull reports whether the disk has space for another step of a pull, which copies into a flattened clone the data
// that it still reads from its former parent. The pull is not urgent, so it begins only if all of it fits. If other
// writers use up the spare space after it has begun, admitPull abandons the pull, and schedules the data copied so far
// to be freed again. The caller holds core.applying.
func (c *Compactor) admitPull(img *Image, budget spaceBudget) bool {
	l := img.root()
	if !l.plan.measured { // only once, because it visits every object
		l.plan = pullPlan{bytes: l.inheritedBytes(nil), measured: true}
	}
	switch {
	case !l.plan.begun:
		return l.plan.bytes <= budget.spare
	case budget.spare == 0:
		l.plan = pullPlan{}
		c.jobs.addSurplus(surplus{Image: img.id})
		return false
	}
	return true
}

// Used returns how many bytes of data the layers have.
func (c *Compactor) Used() (bytes uint64) {
	c.core.applying.Lock()
	defer c.core.applying.Unlock()
	for _, l := range c.layers.byID {
		bytes += l.used * BlockSize
	}
	return bytes
}
