package store

import "fmt"

// mergeStep moves some objects of two layers that are to become one: those of the smaller
// into the larger. The lower one is seen by nothing but the upper. again says that the next
// step can go on at once; otherwise all that is left was changed since the last checkpoint.
func (c *Compactor) mergeStep(lower, upper *layer) (again bool, err error) {
	upper.pulled, upper.plan = 0, pullPlan{} // what was pulled may go down again
	if !aligned(lower, upper) {
		c.align(lower, upper)
	}
	if c.raises(work{lower, upper}) {
		done, err := c.moveObjects(lower, 0, func(index uint64, o *object) error { return c.raise(lower, upper, index, o) })
		if err == nil && done {
			c.dissolve(lower, upper)
		}
		return err == nil, err
	}
	sink := func(index uint64, o *object) error { return c.sink(lower, upper, index, o) }
	done, err := c.moveObjects(upper, dirty, sink)
	if err != nil || !done {
		return err == nil, err
	}
	// What is left is dirty. If it is little, nothing is applied until it is moved too; else
	// it has to wait for a later checkpoint. One for each step would be in vain for as long
	// as as much is written in the meantime.
	if upper.used*BlockSize > c.step.bytes {
		return false, nil
	}
	if upper.objects.any() {
		snap, err := c.checkpointer.gather()
		if err != nil {
			return false, err
		}
		if _, err := c.checkpointer.commit(snap); err != nil {
			return false, err
		}
		if snap != nil {
			c.layers.freed = append(c.layers.freed, snap.freed...) // for the next checkpoint
		}
		if done, err := c.moveObjects(upper, dirty, sink); err != nil || !done {
			return err == nil, err
		}
	}
	c.replaceBy(lower, upper)
	return true, nil
}

// raises reports whether the lower layer of a pair is moved up: that copies less, because it is the smaller one
// or because the upper one covers most of it.
func (c *Compactor) raises(w work) bool {
	if w.lower.used <= w.upper.used {
		return true
	}
	if c.weighed != w { // it takes a look at every object
		c.weighed, c.covered = w, w.uncovered() < w.upper.used
	}
	return c.covered && !w.upper.shared()
}

// uncovered returns how many blocks of the lower layer the upper one neither has nor hides.
func (w work) uncovered() (blocks uint64) {
	w.lower.objects.touched(0, func(index uint64, o *object) bool {
		switch above := w.upper.objects.get(index); {
		case o.blocks == nil:
		case above == nil || above.version == 0:
			blocks += uint64(o.blocks.count)
		default:
			blocks += uint64(o.blocks.except(above.blocks, above.hidden).count)
		}
		return true
	})
	return blocks
}

// moveObjects calls move with the objects of a
// layer until a step is full, but for those with one of the flags in but. done says that it
// came to the end.
func (c *Compactor) moveObjects(l *layer, but objectFlags, move func(index uint64, o *object) error) (done bool, err error) {
	until, moved := c.copied+c.step.bytes, 0
	done = true
	l.objects.touched(0, func(index uint64, o *object) bool {
		if o.version == 0 || o.flags&but != 0 {
			return true
		}
		err = move(index, o)
		moved++
		done = err == nil && c.copied < until && moved < c.step.objects
		return done
	})
	return done, err
}

// aligned reports whether the upper layer shows all of the lower one as it is, so that it
// makes no difference in which of them an object is.
func aligned(lower, upper *layer) bool {
	return upper.overlap == blockEnd(upper.size) && upper.floor == 0 && lower.size == upper.size
}

// align takes from the lower layer what the upper one does not show of it, and gives it
// the upper one's floor and size.
func (c *Compactor) align(lower, upper *layer) {
	defer c.catalogue.lockLayer(upper)()
	blocks := lower.objectSize / BlockSize
	lower.objects.touched(0, func(index uint64, o *object) bool {
		shown := upper.shownBlocks(index)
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
		floored := upper.floor != 0 && index*lower.objectSize < upper.floorEnd
		if shown < blocks {
			lower.free(o, shown, blocks)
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
		lower.floor, lower.floorEnd = upper.floor, upper.floorEnd
	} else {
		lower.floorEnd = min(lower.floorEnd, upper.overlap)
	}
	lower.overlap, lower.size = min(lower.overlap, upper.overlap), upper.size
	lower.objects = lower.objects.resized(objectCount(upper.size, upper.objectSize))
	upper.overlap, upper.floor, upper.floorEnd = blockEnd(upper.size), 0, 0
	lower.stale, upper.stale, c.core.altered = true, true, true
}

// sink moves an object from the upper layer down. Its data overwrite only what the upper
// layer covers, and the object is as the last checkpoint has it: so whatever a crash
// leaves of it in the lower file is not seen.
func (c *Compactor) sink(lower, upper *layer, index uint64, o *object) error {
	if err := c.moveBlocks(lower, upper, index, o.blocks); err != nil {
		return err
	}
	defer c.catalogue.lockObject(upper, index)()
	below := lower.objects.make(index)
	all := uint64(lower.objects.full.count)
	_ = o.blocks.runs(all, func(from, to uint64) error { // fails only where f does
		lower.allocate(below, from, to)
		c.layers.freed = append(c.layers.freed, hole{upper, index, from, to})
		return nil
	})
	_ = o.hidden.runs(all, func(from, to uint64) error {
		lower.free(below, from, to)
		if shown := lower.shownBlocks(index); from < shown {
			lower.objects.hide(below, from, min(to, shown))
		}
		c.layers.freed = append(c.layers.freed, hole{lower, index, from, to})
		return nil
	})
	below.version = o.version
	lower.touch(below, index)
	upper.forget(o, index)
	return nil
}

// raise moves an object from the lower layer up: those blocks that show. They go to where
// nothing is allocated, so a crash leaves nothing that is seen. Until the next checkpoint
// their old places must stay as they are: see saveRaised.
func (c *Compactor) raise(lower, upper *layer, index uint64, o *object) error {
	above := upper.objects.make(index)
	shown := o.blocks.except(above.blocks, above.hidden)
	if err := c.moveBlocks(upper, lower, index, shown); err != nil {
		return err
	}
	defer c.catalogue.lockObject(upper, index)()
	all := uint64(upper.objects.full.count)
	hidden := o.hidden.except(above.blocks, above.hidden)
	_ = shown.runs(all, func(from, to uint64) error { // fails only where f does
		upper.allocate(above, from, to)
		return nil
	})
	_ = hidden.runs(all, func(from, to uint64) error {
		upper.objects.hide(above, from, to)
		return nil
	})
	if above.version == 0 {
		above.version = o.version
	}
	upper.touch(above, index)
	if o.blocks != nil { // so a merge needs room for one step, not for the whole layer
		c.layers.freed = append(c.layers.freed, hole{lower, index, 0, all})
	}
	lower.forget(o, index)
	c.layers.raised = true
	return nil
}

// copiedBlocks is how many blocks are copied at a time: they stay in the processor's cache in between.
const copiedBlocks = 64

// copyBlocks copies blocks of an object into a layer's file. read fills p with what belongs at a byte of the
// object. The disk is set to work at once, so that the next checkpoint has little to wait for.
func (c *Compactor) copyBlocks(to *layer, index uint64, blocks *bitmap, read func(from uint64, p []byte) error) error {
	base, before := index*to.objectSize, c.copied
	buffer, _ := c.buffers.Get().(*[copiedBlocks * BlockSize]byte)
	if buffer == nil {
		buffer = new([copiedBlocks * BlockSize]byte)
	}
	defer c.buffers.Put(buffer)
	err := blocks.runs(to.objectSize/BlockSize, func(first, end uint64) error {
		for ; first < end; first += copiedBlocks {
			p := buffer[:min(end-first, copiedBlocks)*BlockSize]
			if err := read(first*BlockSize, p); err != nil {
				return err
			}
			to.unsynced = true
			if err := to.writeFile(base+first*BlockSize, p); err != nil {
				return err
			}
			c.copied += uint64(len(p))
		}
		return nil
	})
	if c.copied-before >= uint64(len(buffer)) {
		to.file.StartWriteback(int64(base), int64(to.objectSize))
	}
	return err
}

// moveBlocks is copyBlocks from another layer's file.
func (c *Compactor) moveBlocks(to, from *layer, index uint64, blocks *bitmap) error {
	err := c.copyBlocks(to, index, blocks, func(at uint64, p []byte) error { return from.readFile(index*from.objectSize+at, p) })
	if err != nil {
		return fmt.Errorf("copy %s to layer %d: %w", layerObjectName(from.id, index), to.id, err)
	}
	return nil
}

// dissolve takes an emptied layer out from under the one that it was raised into.
func (c *Compactor) dissolve(lower, upper *layer) {
	defer c.catalogue.lockLayer(upper)()
	upper.parent, upper.overlap = lower.parent, lower.overlap
	upper.floor, upper.floorEnd = lower.floor, lower.floorEnd
	upper.stale = true
	c.layers.drop(lower)
}

// replaceBy puts a layer in the place of the emptied one above it, whose number and
// viewers it takes over.
func (c *Compactor) replaceBy(lower, upper *layer) {
	// Readers look whether an image's own layer stands on another before they hold the chain.
	for _, img := range c.catalogue.images {
		if img.active.parent == upper {
			img.lockAll()
			defer img.unlockAll()
		}
	}
	defer c.catalogue.lockLayer(upper)()
	if lower.recorded {
		c.layers.gone = append(c.layers.gone, lower.id)
	}
	gone, recorded := lower.id, upper.recorded
	upper.recorded = false // its record is the lower one's now
	c.layers.drop(upper)
	c.core.mu.Lock()
	delete(c.layers.byID, gone)
	lower.id, lower.owner, lower.stale, lower.recorded = upper.id, upper.owner, true, recorded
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

// pullStep copies into a layer some of what it shows of those below it, which others may
// show too, and returns how many objects are still to be looked at. With the last one the
// layer stands on nothing any more.
func (c *Compactor) pullStep(l *layer, most uint64) (left uint64, err error) {
	end := min(objectCount(l.overlap, l.objectSize), l.objects.count)
	for until := c.copied + min(most, c.step.bytes); l.pulled < end && c.copied < until; {
		whole, err := c.pullObject(l, l.pulled, nil, until-c.copied)
		if err != nil {
			return 0, err
		}
		if whole {
			c.pullVersion(l, l.pulled)
			l.pulled++
		}
	}
	if l.pulled < end {
		return end - l.pulled, nil
	}
	defer c.catalogue.lockLayer(l)()
	parent := l.parent
	l.parent, l.overlap, l.stale, c.core.altered = nil, 0, true, true
	c.catalogue.sweep(parent)
	return 0, nil
}

// pullVersion gives an object the version that it shows from below. A layer's floor does that, unless a merge that
// did not end has handed it down.
func (c *Compactor) pullVersion(l *layer, index uint64) {
	floored := l.floor != 0 && index*l.objectSize < l.floorEnd
	if version := l.version(index); version != 0 && !floored && l.objects.version(index) == 0 {
		defer c.catalogue.lockObject(l, index)()
		o := l.objects.make(index)
		o.version = version
		l.touch(o, index)
	}
}

// pullObject copies into a layer about most bytes of what it shows of an object from those below it and above end.
// whole says that this was all.
func (c *Compactor) pullObject(l *layer, index uint64, end *layer, most uint64) (whole bool, err error) {
	shown := l.borrowedBlocks(end, index)
	if whole = shown.keepFirst(blockEnd(most) / BlockSize); shown.count == 0 {
		return true, nil
	}
	err = c.copyBlocks(l, index, shown, func(from uint64, p []byte) error { return l.parent.read(index, from, p) })
	if err != nil {
		return false, fmt.Errorf("pull %s: %w", layerObjectName(l.id, index), err)
	}
	version := l.version(index)
	defer c.catalogue.lockObject(l, index)()
	o := l.objects.make(index)
	_ = shown.runs(uint64(l.objects.full.count), func(from, to uint64) error { // fails only where f does
		l.allocate(o, from, to)
		return nil
	})
	o.version = version
	l.touch(o, index)
	return whole, nil
}
