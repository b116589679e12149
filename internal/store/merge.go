package store

import (
	"fmt"
	"syscall"
)

// mergeStep takes one step of merging two layers. It moves some objects from one layer to the other, in the direction
// that copies less, and drops the emptied layer at the end. Nothing but upper may reference lower.
//
// An object that has changed since the last checkpoint (a dirty one) cannot be moved down, because a crash could then
// expose the overwritten blocks of lower. again is true if the next step can follow at once. If it is false without an
// error, only dirty objects remain, and they must wait for a checkpoint. The caller holds core.checkpointing and
// core.applying.
func (c *Compactor) mergeStep(lower, upper *layer) (again bool, err error) {
	// Restart any pull into upper (see pullStep), because the merge may move data that was pulled up back down.
	upper.pulled = 0
	upper.plan = pullPlan{}
	if !aligned(lower, upper) {
		c.align(lower, upper)
	}

	if c.movesUp(work{lower, upper}) {
		moveUp := func(index uint64, o *object) error { return c.moveUp(lower, upper, index, o) }
		done, err := c.moveObjects(lower, 0, moveUp)
		if err == nil && done {
			c.dropLower(lower, upper)
		}
		return err == nil, err
	}

	moveDown := func(index uint64, o *object) error { return c.moveDown(lower, upper, index, o) }
	done, err := c.moveObjects(upper, dirty, moveDown)
	if err != nil || !done {
		return err == nil, err
	}

	// The remaining objects are dirty. If they fit in one step, take a checkpoint now and move them, while no entry can
	// be applied. Otherwise wait for a later checkpoint. A checkpoint for each step would be useless, because guests may
	// write as much between two steps as one step moves.
	if upper.used*BlockSize > c.step.bytes {
		return false, nil
	}
	if upper.objects.any() {
		snap, err := c.checkpointer.gatherCheckpoint()
		if err != nil {
			return false, err
		}
		if _, err := c.checkpointer.commitCheckpoint(snap); err != nil {
			return false, err
		}
		if snap != nil {
			// commitCheckpoint does not punch out the freed blocks, so leave them to the next checkpoint.
			c.layers.freed = append(c.layers.freed, snap.freed...)
		}
		if done, err := c.moveObjects(upper, dirty, moveDown); err != nil || !done {
			return err == nil, err
		}
	}
	c.dropUpper(lower, upper)
	return true, nil
}

// movesUp reports whether a merge should copy the lower layer's data into the upper layer, rather than the reverse.
// Moving up is chosen if it copies less. That is so if the lower layer is the smaller one. It is also so if the part of
// the lower layer that is not overwritten is smaller than the upper layer. This second case counts only if no other
// directory shares the upper layer's file.
func (c *Compactor) movesUp(w work) bool {
	if w.lower.used <= w.upper.used {
		return true
	}
	if c.measured != w { // cached, because it visits every object
		c.lowerCovered = w.uncovered() < w.upper.used
		c.measured = w
	}
	return c.lowerCovered && !w.upper.shared()
}

// uncovered returns how many blocks of the lower layer the upper layer has neither overwritten nor discarded. A merge
// into the upper layer must copy those.
func (w work) uncovered() (blocks uint64) {
	w.lower.objects.each(0, func(index uint64, o *object) bool {
		above := w.upper.objects.get(index)
		switch {
		case o.blocks == nil:
		case above == nil || above.version == 0: // the upper layer has never changed this object
			blocks += uint64(o.blocks.count)
		default:
			blocks += uint64(o.blocks.except(above.blocks, above.hidden).count)
		}
		return true
	})
	return blocks
}

// moveObjects calls move for the objects of a layer, until it has copied as many bytes or moved as many objects as one
// step of compaction allows. It skips the objects that have one of the flags in skip. done is true if it has reached
// the end of the layer.
func (c *Compactor) moveObjects(l *layer, skip objectFlags, move func(index uint64, o *object) error) (done bool, err error) {
	until := c.copied + c.step.bytes
	moved := 0
	done = true
	l.objects.each(0, func(index uint64, o *object) bool {
		if o.version == 0 || o.flags&skip != 0 {
			return true
		}
		err = move(index, o)
		moved++
		done = err == nil && c.copied < until && moved < c.step.objects
		return done
	})
	return done, err
}

// aligned reports whether the upper layer shows all of the lower one unchanged, so that it does not matter which of
// them holds an object.
func aligned(lower, upper *layer) bool {
	return upper.overlap == blockEnd(upper.size) && upper.floor == 0 && lower.size == upper.size
}

// align prepares two layers for a merge, without changing what the upper one shows. Afterwards the upper layer shows
// all of the lower one unchanged, so it no longer matters which of the two holds an object.
//
// It drops the lower layer's data that a shrink has cut off, and gives the lower layer the upper one's size. It also
// moves the upper layer's floor down. The floor is the version that a clone or a rollback has given to all unchanged
// objects, so the lower layer's objects get that version.
func (c *Compactor) align(lower, upper *layer) {
	unlock := c.catalogue.lockLayer(upper)
	defer unlock()
	blocks := lower.objectSize / BlockSize
	lower.objects.each(0, func(index uint64, o *object) bool {
		shown := upper.overlapBlocks(index)
		if o.version == 0 {
			return true
		}
		if o.blocks != nil && shown < blocks {
			c.layers.freed = append(c.layers.freed, hole{lower, index, shown, blocks})
		}
		if shown == 0 {
			lower.forget(o, index)
			return true
		}
		floored := upper.floored(index)
		if shown < blocks {
			lower.free(o, index, shown, blocks)
			o.hidden, _ = lower.objects.without(o.hidden, shown, blocks)
		}
		if floored {
			o.version = upper.floor
		}
		if floored || shown < blocks {
			lower.touch(o, index)
		}
		return true
	})

	if upper.floor != 0 {
		lower.floor = upper.floor
		lower.floorEnd = upper.floorEnd
	} else {
		lower.floorEnd = min(lower.floorEnd, upper.overlap)
	}
	lower.overlap = min(lower.overlap, upper.overlap)
	lower.size = upper.size
	lower.objects = lower.objects.resized(objectCount(upper.size, upper.objectSize))
	upper.overlap = blockEnd(upper.size)
	upper.floor = 0
	upper.floorEnd = 0
	lower.stale = true
	upper.stale = true
	c.core.metaDirty = true
}

// moveDown moves the object o from the upper layer of a merge to the lower layer: its data, its discarded blocks and
// its version.
//
// The object must be unchanged since the last checkpoint. Then the stored metadata also say that the upper layer covers
// every block that is overwritten in the lower file. So whatever a crash leaves in those blocks is never read.
func (c *Compactor) moveDown(lower, upper *layer, index uint64, o *object) error {
	moved, err := c.moveBlocks(lower, upper, index, o.blocks)
	if err != nil {
		return err
	}
	unlock := c.catalogue.lockObject(upper, index)
	defer unlock()
	below := lower.objects.ensure(index)
	below.version = o.version
	lower.adopt(below, index, o.blocks, moved)
	for from, to := range o.blocks.ranges {
		c.layers.freed = append(c.layers.freed, hole{upper, index, from, to})
	}
	for from, to := range o.hidden.ranges {
		lower.free(below, index, from, to)
		if shown := lower.overlapBlocks(index); from < shown {
			lower.objects.hide(below, from, min(to, shown))
		}
		c.layers.freed = append(c.layers.freed, hole{lower, index, from, to})
	}
	lower.touch(below, index)
	upper.forget(o, index)
	return nil
}

// moveUp moves the object o from the lower layer of a merge to the upper layer. It copies only the blocks that the
// upper layer has neither overwritten nor discarded.
//
// The copies go to unallocated blocks of the upper file, so whatever a crash leaves there is never read. After a crash,
// the blocks are read from the lower file again. So they must stay unchanged there until the next checkpoint: see
// checkpointBeforeCopy.
func (c *Compactor) moveUp(lower, upper *layer, index uint64, o *object) error {
	above := upper.objects.ensure(index)
	shown := o.blocks.except(above.blocks, above.hidden)
	moved, err := c.moveBlocks(upper, lower, index, shown)
	if err != nil {
		return err
	}
	unlock := c.catalogue.lockObject(upper, index)
	defer unlock()
	if above.version == 0 {
		above.version = o.version
	}
	for from, to := range o.hidden.except(above.blocks, above.hidden).ranges {
		upper.objects.hide(above, from, to)
	}
	upper.adopt(above, index, shown, moved)
	upper.touch(above, index)
	// Let the next checkpoint punch the object out of the lower file. A merge then needs free space only for one step,
	// and not for the whole layer.
	if o.blocks != nil {
		c.layers.freed = append(c.layers.freed, hole{lower, index, 0, uint64(lower.objects.full.count)})
	}
	lower.forget(o, index)
	c.layers.movedUp = true
	return nil
}

// copyBlocks copies some blocks of an object, as the layer from shows them, into the files of the layer to. A block
// that is bad or lacks a reliable checksum stays so, and the result lists those blocks. After a large copy, writeback
// starts at once, so that the next checkpoint has little to wait for.
//
// A block that the disk cannot read is recorded as damage, and fails the call with a [*BadBlockError]. It is not simply
// copied as a bad block, because the disk may recover, and the bad copy would replace the real data for good.
func (c *Compactor) copyBlocks(to, from *layer, index uint64, blocks *bitmap) (result copied, err error) {
	before := c.copied
	buffer, _ := c.buffers.Get().(*[checkedBlocks * BlockSize]byte)
	if buffer == nil {
		buffer = new([checkedBlocks * BlockSize]byte)
	}
	defer c.buffers.Put(buffer)
	var states [checkedBlocks]BlockCheck
	var unreadable error // for the last unreadable block
	for first, end := range blocks.ranges {
		for ; first < end; first += checkedBlocks {
			checks := states[:min(end-first, checkedBlocks)]
			p := buffer[:len(checks)*BlockSize]
			if err := from.inspectShown(index, first, p, checks); err != nil {
				return result, err
			}
			if err := to.writeBlocks(index, first, p, checks); err != nil {
				return result, err
			}
			if err := from.recordUnreadable(index, first, checks); err != nil {
				unreadable = err
			}
			result.add(to.objects, first, checks)
			c.copied += uint64(len(p))
		}
	}
	if c.copied-before >= uint64(len(buffer)) {
		to.file.StartWriteback(int64(index*to.objectSize), int64(to.objectSize))
	}
	return result, unreadable
}

// recordUnreadable records as damaged the blocks that checks reports as unreadable. checks describes the blocks that the
// layer shows from first on. It returns a [*BadBlockError] for the last unreadable block, if there is one.
func (l *layer) recordUnreadable(index, first uint64, checks []BlockCheck) (err error) {
	for i, check := range checks {
		if !check.Unreadable {
			continue
		}
		block := first + uint64(i)
		holder, _ := l.holder(index, block, block+1)
		if !l.bad.known(holder, index).has(block) {
			l.bad.found(holder, index, holder.objects.only(block), syscall.EIO)
		}
		err = &BadBlockError{Layer: holder.id, Index: index, Blocks: []uint64{block}, Cause: syscall.EIO}
	}
	return err
}

// moveBlocks copies blocks that the layer from itself stores into the layer to, for a merge. It is
// [Compactor.copyBlocks] with an error that names both layers.
func (c *Compactor) moveBlocks(to, from *layer, index uint64, blocks *bitmap) (copied, error) {
	result, err := c.copyBlocks(to, from, index, blocks)
	if err != nil {
		err = fmt.Errorf("copy %s to layer %d: %w", layerObjectName(from.id, index), to.id, err)
	}
	return result, err
}

// dropLower ends a merge that has moved all objects into the upper layer. The upper layer takes over the lower one's
// parent, how much of that parent shows through (overlap), and the default version of unchanged objects (floor). The
// empty lower layer is dropped.
func (c *Compactor) dropLower(lower, upper *layer) {
	unlock := c.catalogue.lockLayer(upper)
	defer unlock()
	upper.parent = lower.parent
	upper.overlap = lower.overlap
	upper.floor = lower.floor
	upper.floorEnd = lower.floorEnd
	upper.stale = true
	c.layers.drop(lower)
}

// dropUpper ends a merge that has moved all objects into the lower layer, and drops the empty upper layer. The lower
// layer takes over the upper one's number, so that the result has the same number whichever direction a copy has merged
// in. Every layer, snapshot, image and trash entry that referenced the upper layer now references the lower one.
func (c *Compactor) dropUpper(lower, upper *layer) {
	// Readers of an image read its active layer's parent before they take core.chain. So an image whose active layer is
	// about to get another parent must be locked too.
	for _, img := range c.catalogue.images {
		if img.active.parent == upper {
			img.lockAll()
			defer img.unlockAll()
		}
	}
	unlock := c.catalogue.lockLayer(upper)
	defer unlock()

	if lower.recorded {
		c.layers.gone = append(c.layers.gone, lower.id)
	}
	oldID := lower.id
	upperRecorded := upper.recorded
	upper.recorded = false // the lower layer takes over its record
	c.layers.drop(upper)
	c.core.mu.Lock()
	delete(c.layers.byID, oldID)
	lower.id = upper.id
	lower.owner = upper.owner
	lower.stale = true
	lower.recorded = upperRecorded
	c.layers.byID[lower.id] = lower
	c.core.mu.Unlock()

	for _, l := range c.layers.byID {
		if l.parent == upper {
			l.parent = lower
		}
	}
	for _, s := range c.catalogue.snapshots {
		if s.layer == upper {
			s.layer = lower
		}
	}
	for _, t := range c.trash.images {
		if t.Content.layer == upper {
			t.Content.layer = lower
		}
	}
	if img := c.catalogue.images[lower.owner]; img != nil && img.active == upper {
		img.active = lower
	}
}

// pullStep takes one step of making the layer l independent of its ancestors, which other images may use too. It copies
// into l about maxBytes of the data that l reads from them, from the object l.pulled on. It returns how many objects
// remain to be examined. After the last object it detaches l from its parent.
func (c *Compactor) pullStep(l *layer, maxBytes uint64) (left uint64, err error) {
	end := min(objectCount(l.overlap, l.objectSize), l.objects.count)
	until := c.copied + min(maxBytes, c.step.bytes)
	for l.pulled < end && c.copied < until {
		whole, err := c.pullObject(l, l.pulled, nil, until-c.copied)
		if err != nil {
			return 0, err
		}
		if whole {
			c.pullVersion(l, l.pulled)
			l.pulled = l.nextToPull(l.pulled)
		}
	}
	if l.pulled < end {
		return end - l.pulled, nil
	}

	unlock := c.catalogue.lockLayer(l)
	defer unlock()
	parent := l.parent
	l.parent = nil
	l.overlap = 0
	l.stale = true
	c.core.metaDirty = true
	c.catalogue.dropUnreferenced(parent)
	return 0, nil
}

// nextToPull returns the next object after index for which data or a version may have to be copied from the layer's
// ancestors. Within the range of the layer's floor, its default version, no version needs copying, so the objects that
// no layer has can be skipped. Beyond that range, every object must be visited.
func (l *layer) nextToPull(index uint64) uint64 {
	if !l.floored(index + 1) {
		return index + 1
	}
	return min(l.nextIndex(index), objectCount(l.floorEnd, l.objectSize))
}

// pullVersion stores in l the version that an object gets from l's ancestors, so that the version survives when l is
// detached from them. Normally that is not needed, because l's floor, its default version, covers the object. But an
// unfinished merge may have moved the floor down to the parent.
func (c *Compactor) pullVersion(l *layer, index uint64) {
	if version := l.version(index); version != 0 && !l.floored(index) && l.objects.version(index) == 0 {
		unlock := c.catalogue.lockObject(l, index)
		defer unlock()
		o := l.objects.ensure(index)
		o.version = version
		l.touch(o, index)
	}
}

// pullObject copies into l about maxBytes of the data of one object that l reads from its ancestors. Only the ancestors
// above the layer end count, or all of them if end is nil. The object keeps its content and its version. whole is true
// if nothing of the object remains to be copied.
func (c *Compactor) pullObject(l *layer, index uint64, end *layer, maxBytes uint64) (whole bool, err error) {
	shown := l.inheritedBlocks(end, index)
	whole = shown.keepFirst(blockEnd(maxBytes) / BlockSize)
	if shown.count == 0 {
		return true, nil
	}
	pulled, err := c.copyBlocks(l, l.parent, index, shown)
	if err != nil {
		return false, fmt.Errorf("pull %s: %w", layerObjectName(l.id, index), err)
	}
	version := l.version(index)
	unlock := c.catalogue.lockObject(l, index)
	defer unlock()
	o := l.objects.ensure(index)
	o.version = version
	l.adopt(o, index, shown, pulled)
	l.touch(o, index)
	return whole, nil
}

// floored reports whether the layer's floor applies to an object.
func (l *layer) floored(index uint64) bool { return l.floor != 0 && index*l.objectSize < l.floorEnd }
