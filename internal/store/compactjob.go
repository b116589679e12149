package store

import (
	"bytes"
	"context"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// liftedMax is how many bytes a commit job lifts even if merging downwards would copy less. A lift can be cancelled,
// which is worth about a second of disk time.
const liftedMax = 256 << 20

// Commit is this store's plan for a commit job, which merges the layers between two snapshots of an image.
type Commit struct {
	Base, Top events.SnapshotID
	Removed   []SnapshotInfo // the snapshots from the base up to, but excluding, the top
	// Lifts is true if the visible data of the other layers are first copied into the top layer ([Compactor.Lift]), which
	// changes no content. Otherwise the snapshots are removed first, and the smaller layers are merged into the larger.
	Lifts bool
	Bytes uint64 // about how much is copied
}

// PlanCommit plans a commit job, which merges the layers of an image's snapshots from base up to top, and removes all
// of those snapshots except top. If base is zero, the merge starts at the lowest snapshot or, if shallow is true, at
// the snapshot directly below top.
func (c *Compactor) PlanCommit(image events.ImageID, top, base events.SnapshotID, shallow bool) (Commit, error) {
	c.core.applying.Lock()
	defer c.core.applying.Unlock()
	img, upper, err := c.catalogue.view(View{image, top})
	if err != nil {
		return Commit{}, err
	}
	if !img.active.isAtOrAbove(upper.layer) {
		return Commit{}, fault.New(fault.Usage,
			"snapshot %q is not in the chain of image %q: that was rolled back or restored since", upper.name, img.names[0])
	}

	below := img.snapshotsBelow(upper.layer)
	baseIndex := slices.IndexFunc(below, func(s *Snapshot) bool { return s.id == base })
	switch {
	case base == top:
		return Commit{}, fault.New(fault.Usage, "layer %q cannot be committed into itself", upper.name)
	case baseIndex < 0 && base != 0:
		return Commit{}, fault.New(fault.Usage, "the base is not in the chain below %q", upper.name)
	case len(below) == 0:
		return Commit{}, fault.New(fault.Usage, "layer %q has no backing layer: it is the lowest of image %q", upper.name, img.names[0])
	case baseIndex >= 0:
		below = below[:baseIndex+1]
	case shallow:
		below = below[:1]
	}

	lowest := below[len(below)-1]
	clones := c.catalogue.children()
	plan := Commit{Base: lowest.id, Top: top}
	for _, s := range slices.Backward(below) {
		plan.Removed = append(plan.Removed, s.info(clones[s]))
	}
	plan.Lifts, plan.Bytes = c.cost(upper.layer, lowest.layer)
	return plan, c.catalogue.checkUnbranched(upper.layer, below)
}

// snapshotsBelow returns the image's snapshots whose layers are ancestors of l, from the top down.
func (img *Image) snapshotsBelow(l *layer) (below []*Snapshot) {
	closed := make(map[*layer]*Snapshot, len(img.snapshots))
	for _, s := range img.snapshots {
		closed[s.layer] = s
	}
	for l = l.parent; l != nil; l = l.parent {
		if s := closed[l]; s != nil {
			below = append(below, s)
		}
	}
	return below
}

// checkUnbranched returns an error if an image or a snapshot is based on one of the layers below top that a commit job
// would merge, without being based on top itself. Such layers cannot be merged. removed lists the snapshots that the
// job removes, from the top down.
func (cat *catalogue) checkUnbranched(top *layer, removed []*Snapshot) error {
	lowest := removed[len(removed)-1]
	branchesOff := func(l *layer) bool { return l.isAtOrAbove(lowest.layer) && !l.isAtOrAbove(top) }
	for _, img := range cat.images {
		if branchesOff(img.active) {
			return fault.New(fault.Busy, "image %q also depends on the layers below the top", img.names[0])
		}
	}
	for _, s := range cat.snapshots {
		if branchesOff(s.layer) && !slices.Contains(removed, s) {
			return fault.New(fault.Busy, "snapshot %q of image %q also depends on the layers below the top", s.name, s.image.names[0])
		}
	}
	return nil
}

// cost chooses how to merge the layers from top down to lowest, and returns how many bytes that copies. If lifts is
// true, the data that show through from the lower layers are copied up into top. Otherwise all other layers are merged
// into the largest one.
//
// Lifting can be cancelled, so it is preferred up to liftedMax bytes even if it copies more. It is not used if top's
// file is shared with another directory, or if a restore point retains one of the lower layers.
func (c *Compactor) cost(top, lowest *layer) (lifts bool, bytes uint64) {
	all, largest := top.used, top.used // blocks
	canLift := !top.shared()
	for l := top; l != lowest; {
		l = l.parent
		all += l.used
		largest = max(largest, l.used)
		canLift = canLift && c.restorePoints.layerRefs[l.id] == 0
	}
	mergedDown := (all - largest) * BlockSize
	lifted := top.inheritedBytes(lowest.parent)
	if canLift && lifted <= max(mergedDown, liftedMax) {
		return true, lifted
	}
	return false, mergedDown
}

// Lift takes one step of a commit job, which merges the layers between two snapshots. It copies into the layer of the
// top snapshot about maxBytes of the data that this snapshot reads from the layers down to the base snapshot, starting
// at the object index. It returns the bytes copied, the index at which to continue, and whether anything is left. It
// changes no content and no version. Errors are those of [Compactor.PullBytes].
func (c *Compactor) Lift(ctx context.Context, commit Commit, index, maxBytes uint64) (bytes, next uint64, more bool, err error) {
	next = index
	err = c.copyStep(ctx, func() error {
		top := c.catalogue.snapshots[commit.Top]
		base := c.catalogue.snapshots[commit.Base]
		if top == nil || base == nil {
			return fault.New(fault.NotFound, "the snapshots of the commit are gone: %w", ErrNotFound)
		}
		l := top.layer
		if l.shared() { // another directory may use the layer's files, so they must not change
			return nil
		}
		before := c.copied
		until := before + min(maxBytes, c.step.bytes)
		for next < l.objects.count && c.copied < until {
			whole, err := c.pullObject(l, next, base.layer.parent, until-c.copied)
			if err != nil {
				return err
			}
			if whole {
				next = l.nextIndex(next)
			}
		}
		bytes = c.copied - before
		more = next < l.objects.count
		return nil
	})
	return bytes, next, more, err
}

// ToPull returns how many bytes [Compactor.PullBytes] has left to copy of an image. It returns 0 if another directory may
// share the files of the image's lowest layer, because those must not change.
func (c *Compactor) ToPull(image events.ImageID) uint64 {
	c.core.applying.Lock()
	defer c.core.applying.Unlock()
	if img := c.catalogue.images[image]; img != nil && !img.root().shared() {
		return img.root().inheritedBytes(nil)
	}
	return 0
}

// ToMerge returns about how many bytes [Compactor.Merge] has left to copy of an image.
func (c *Compactor) ToMerge(image events.ImageID) (bytes uint64) {
	c.core.applying.Lock()
	defer c.core.applying.Unlock()
	for _, w := range c.chainWork(image) {
		bytes += min(w.uncovered(), w.upper.used) * BlockSize
	}
	return bytes
}

// Merge takes one bounded step of merging the layers of one image, for a job in its final phase. [Compactor.Compact]
// leaves those layers to the job. Merge returns the bytes copied, and whether another step can follow at once. It takes
// fewer checkpoints than Compact, so space is freed later.
func (c *Compactor) Merge(ctx context.Context, image events.ImageID) (bytes uint64, more bool, err error) {
	c.core.compacting.Lock()
	defer c.core.compacting.Unlock()
	before := c.copied
	more, err = c.advance(ctx, true, func(budget spaceBudget) (work, error) {
		if err := c.core.usable(); err != nil {
			return work{}, err
		}
		if c.pinned() {
			return work{}, errPinned()
		}
		all := c.chainWork(image)
		if i := slices.IndexFunc(all, budget.fitsMerge); i >= 0 {
			return all[i], nil
		}
		return work{}, nil
	})
	return c.copied - before, more, err
}

// chainWork returns the pairs of an image's layers that can be merged. They are ordered from the top down, so that data
// which a commit job has already copied into an upper layer are not copied again. The pair with the layer that the
// image writes to comes last, because continuous writes may keep that merge from finishing.
func (c *Compactor) chainWork(image events.ImageID) (all []work) {
	img := c.catalogue.images[image]
	if img == nil {
		return nil
	}
	mergeable := c.mergeable()
	for l := img.active.parent; l != nil; l = l.parent {
		if mergeable(l) {
			all = append(all, work{l.parent, l})
		}
	}
	if mergeable(img.active) {
		all = append(all, work{img.active.parent, img.active})
	}
	return all
}

// DivergedFrom reports whether the image differs from the snapshot that its clone is based on: it was written or
// resized since, or was rolled back to before that snapshot. bytes estimates how much data the image has that the clone
// is not based on.
func (img *Image) DivergedFrom(clone *Image) (bytes uint64, differs bool) {
	img.core.applying.Lock()
	defer img.core.applying.Unlock()
	common := map[*layer]bool{}
	for l := clone.active; l != nil; l = l.parent {
		common[l] = true
	}
	l := img.active
	for ; l != nil && !common[l]; l = l.parent {
		bytes += l.used * BlockSize
		resized := l.parent != nil && (l.parent.size != l.size || l.overlap != blockEnd(l.size))
		differs = differs || l.objects.any() || l.parent == nil || resized
	}
	// l is now the uppermost layer that both chains have.
	wentBack := clone.parent != nil && !l.isAtOrAbove(clone.parent.layer)
	return min(bytes, img.Size()), differs || wentBack
}

// unpunchedBytes is roughly how much a sweep frees between two checkpoints. Each checkpoint punches the freed blocks,
// so a crash right after one leaves at most this much unpunched.
const unpunchedBytes = 64 << 20

// surplusSweep is the progress of freeing the first surplus layer. It restarts when the store is opened or that layer
// changes.
type surplusSweep struct {
	layer *layer
	next  uint64 // object index
	freed uint64 // bytes since the sweep's last checkpoint
}

// FreeSurplus takes one bounded step of freeing the surplus: the data that cancelled and failed jobs have copied into a
// layer from the layers below it. It reports whether more can be done at once. It changes no content and no version. It
// pauses while a first sync needs the layers unchanged, and resumes later because [Compactor.Compact] always calls it
// first.
//
// Nothing records which blocks a job has copied and which a guest has written since. So a block is freed if the layers
// below show the same bytes. That is correct regardless of what wrote the block, in any copy and after any crash.
func (c *Compactor) FreeSurplus(ctx context.Context) (more bool, err error) {
	c.core.compacting.Lock()
	defer c.core.compacting.Unlock()
	if err := ctx.Err(); err != nil {
		return false, err
	}
	more, save, err := c.sweepStep()
	if err == nil && save {
		c.swept.freed = 0
		_, err = c.checkpointer.checkpoint()
	}
	return more && err == nil, err
}

// sweepStep frees some of the blocks that an aborted job has needlessly copied into a layer. It works on the first
// layer in the list jobs.surplus, and takes that layer off the list when it is done. more is true if another step may
// have work. save is true if the caller should take a checkpoint, which returns the freed blocks to the filesystem. The
// caller holds core.compacting.
func (c *Compactor) sweepStep() (more, save bool, err error) {
	if !c.hasSurplus() {
		return false, false, nil
	}
	// A running checkpoint would punch blocks that are freed now, although its metadata still list them.
	c.core.checkpointing.Lock()
	defer c.core.checkpointing.Unlock()
	c.core.applying.Lock()
	defer c.core.applying.Unlock()
	if err := c.core.usable(); err != nil || c.pinned() || len(c.jobs.surplus) == 0 {
		return false, false, err
	}

	first := c.jobs.surplus[0]
	if l := c.layerOf(first); l != nil && l.parent != nil && !l.shared() {
		if c.swept.layer != l {
			c.swept = surplusSweep{layer: l}
		}
		if done, err := c.sweepObjects(l); err != nil || !done {
			return true, c.swept.freed >= unpunchedBytes, err
		}
	}
	c.swept = surplusSweep{}
	c.jobs.forgetSurplus(first)
	return true, true, nil
}

func (c *Compactor) hasSurplus() bool {
	c.core.applying.Lock()
	defer c.core.applying.Unlock()
	return len(c.jobs.surplus) > 0
}

// layerOf returns the layer that a job has copied into, or nil if that layer no longer exists.
func (c *Compactor) layerOf(s surplus) *layer {
	if top := c.catalogue.snapshots[s.Top]; top != nil {
		return top.layer
	}
	if img := c.catalogue.images[s.Image]; img != nil && s.Top == 0 {
		return img.root()
	}
	return nil
}

// sweepObjects frees blocks of l that have the same content in the layers below. It handles a bounded number of
// objects, from c.swept.next on, and reports whether it has reached the last object that the layers below can show.
func (c *Compactor) sweepObjects(l *layer) (done bool, err error) {
	end := min(objectCount(l.overlap, l.objectSize), l.objects.count)
	buffer := make([]byte, 2*checkedBlocks*BlockSize)
	read := uint64(0) // bytes
	for objects := 0; objects < c.step.objects && c.swept.next < end && read < c.step.bytes; objects++ {
		bytes, err := c.sweepObject(l, c.swept.next, buffer)
		if err != nil {
			return false, err
		}
		read += bytes
		c.swept.next = l.nextIndex(c.swept.next)
	}
	return c.swept.next >= end, nil
}

// sweepObject frees the blocks of an object that have the same content in the layers below, and returns how many bytes
// it compared.
func (c *Compactor) sweepObject(l *layer, index uint64, buffer []byte) (read uint64, err error) {
	shown := l.overlapBlocks(index)
	below := l.parent.visible(index, make([]uint64, len(l.objects.full.words)))
	if below.count == 0 {
		return 0, nil
	}
	// Punch all unallocated blocks: a step that failed, or that a crash undid, has left data there.
	c.layers.freed = append(c.layers.freed, hole{l, index, 0, shown})
	c.core.metaDirty = true
	o := l.objects.get(index)
	if o == nil || o.blocks == nil {
		return 0, nil
	}

	onlyHere := o.blocks.except(below, nil)
	inBoth := o.blocks.except(onlyHere, nil)
	same := &bitmap{words: make([]uint64, len(below.words))}
	err = inBoth.runs(shown, func(first, end uint64) error {
		for ; first < end; first += checkedBlocks {
			n := min(end-first, checkedBlocks) * BlockSize
			if err := l.markSame(index, first, buffer[:n], buffer[n:2*n], same); err != nil {
				return err
			}
			read += n
		}
		return nil
	})
	if same.count == 0 {
		return read, err
	}

	// An interrupted merge may have written these bytes to the layer below without a sync. They are about to be the only
	// copy, so the next checkpoint must sync that layer.
	l.parent.unsynced = true
	// The object will read from the layers below again. So a pull must revisit it, and measure its work again.
	l.pulled = min(l.pulled, index)
	l.plan = pullPlan{}
	c.swept.freed += uint64(same.count) * BlockSize
	unlock := c.catalogue.lockObject(l, index)
	defer unlock()
	for from, to := range same.ranges {
		l.free(o, index, from, to)
	}
	l.touchWritten(o, index, 0)
	return read, err
}

// markSame finds the blocks of an object that the layer need not store, because its parent shows the same bytes. It
// reads the layer's blocks from first on into the buffer own, and the parent's into the buffer below. It sets the bits
// of the equal blocks in same.
//
// It omits a block if either side is bad, or if the parent's block has a less reliable checksum than the layer's. A bad
// block in the parent is not recorded as damage, because an interrupted merge leaves such blocks where the upper layer
// covers them.
func (l *layer) markSame(index, first uint64, own, below []byte, same *bitmap) error {
	var upper, lower [checkedBlocks]BlockCheck
	n := uint64(len(own)) / BlockSize
	if err := l.inspect(index, first, own, upper[:n]); err != nil {
		return err
	}
	if err := l.parent.inspectShown(index, first, below, lower[:n]); err != nil {
		return err
	}
	for i := range n {
		alike := lower[i].State == upper[i].State && (lower[i].Provisional || !upper[i].Provisional)
		asGood := upper[i].State != BlockBad && (lower[i].State == BlockGood || alike)
		if asGood && bytes.Equal(own[i*BlockSize:][:BlockSize], below[i*BlockSize:][:BlockSize]) {
			same.set(first+i, first+i+1)
		}
	}
	return nil
}
