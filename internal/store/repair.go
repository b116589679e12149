package store

import (
	"errors"
	"fmt"
)

// ErrNotRepairable is returned for blocks that cannot be repaired in place, because their allocation is wrong rather
// than their content.
var ErrNotRepairable = errors.New("the metadata of this copy differ from the source's")

// repair overwrites blocks that a layer shows, unless a snapshot for which protects is true reads them too. applying,
// chain and the object's stripe are held.
func (cat *catalogue) repair(l *layer, index uint64, repair ObjectCopy, hasSay func(*Snapshot) bool) error {
	which := checkedBitmap(repair.Blocks, l.objects.full)
	if which == nil || index >= l.objects.count || which.count*BlockSize != len(repair.Data) {
		return corrupt("a repair of object %d with %d bytes contradicts itself", index, len(repair.Data))
	}
	targets := make([]*layer, 0, which.count)
	var blocks []uint64
	err := which.runs(l.objectSize/BlockSize, func(from, to uint64) error {
		for block := from; block < to; block++ {
			target := l.layerOf(index, block)
			if target == nil || cat.readElsewhere(target, index, block, hasSay) {
				return fmt.Errorf("block %d of object %d: %w", block, index, ErrNotRepairable)
			}
			if target.shared() {
				return fmt.Errorf("block %d of object %d lies in a file that a clone of the directory shares: %w", block, index, ErrNotRepairable)
			}
			targets, blocks = append(targets, target), append(blocks, block)
		}
		return nil
	})
	if err != nil {
		return err
	}
	for i, target := range targets {
		target.unsynced = true
		err := target.writeFile(index*l.objectSize+blocks[i]*BlockSize, repair.Data[i*BlockSize:][:BlockSize])
		if err != nil && lasting(err) {
			return err // the block is no worse than before
		}
		if err != nil {
			return cat.core.fail(err)
		}
	}
	cat.core.altered = true // so that the next checkpoint syncs it, even if nothing else has changed
	return nil
}

// layerOf returns the layer whose file stores a block that l shows, or nil if the block is a hole.
func (l *layer) layerOf(index, block uint64) *layer {
	for {
		if o := l.objects.get(index); o != nil {
			switch {
			case o.blocks.has(block):
				return l
			case o.hidden.has(block):
				return nil
			}
		}
		if block >= l.shownBlocks(index) {
			return nil
		}
		l = l.parent
	}
}

// readElsewhere reports whether a snapshot for which protects is true reads a block from target.
func (cat *catalogue) readElsewhere(target *layer, index, block uint64, hasSay func(*Snapshot) bool) bool {
	for _, s := range cat.snapshots {
		if hasSay(s) && index < s.layer.objects.count && s.layer.objectSize == target.objectSize && s.layer.layerOf(index, block) == target {
			return true
		}
	}
	return false
}
