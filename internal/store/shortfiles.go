package store

import (
	"errors"
	"fmt"

	"go.etcd.io/bbolt"
)

// markShortFiles durably makes the unproven blocks bad that lie beyond the end of their files. Otherwise a write at a
// higher offset would turn them into a hole, whose zeroes nothing checks. No crash leaves such blocks: data are synced
// before the checkpoint that allocates them, and a layer's file never shrinks.
func (ls *layerStore) markShortFiles(meta *metadata) error {
	var c commit
	for _, l := range ls.byID {
		if err := l.markBlocksBeyondEnd(&c); err != nil {
			return fmt.Errorf("mark the blocks that the file of layer %d lacks: %w", l.id, err)
		}
	}

	storeDamage := ls.bad.gather()
	if storeDamage == nil && len(c.objects) == 0 {
		return nil
	}
	return meta.update(func(tx *bbolt.Tx) (err error) {
		if storeDamage != nil {
			err = storeDamage(tx)
		}
		return errors.Join(err, c.storeObjects(tx.Bucket([]byte(bucketObjects))))
	})
}

// markBlocksBeyondEnd marks the blocks that the layer's file lacks, adds the changed objects to c, and syncs the
// checksums.
func (l *layer) markBlocksBeyondEnd(c *commit) error {
	lost, err := l.blocksBeyondEnd()
	if err != nil || len(lost) == 0 {
		return err
	}
	for _, object := range lost {
		if err := l.markLost(object.index, object.blocks); err != nil {
			return err
		}
	}
	c.addObjects(l)
	return l.sums.sync()
}

// lostBlocks are allocated blocks of an object that the file lacks, in whole or in part.
type lostBlocks struct {
	index  uint64
	blocks BlockSet
}

// blocksBeyondEnd returns the lost blocks of a layer that has unproven blocks, or may get some in its recovery.
func (l *layer) blocksBeyondEnd() (lost []lostBlocks, _ error) {
	if l.used == 0 || (l.unproven == 0 && !l.interrupted.Load()) {
		return nil, nil
	}
	gaps, err := l.file.Gaps()
	for _, gap := range gaps {
		l.objects.each(gap.From/l.objectSize, func(index uint64, o *object) bool {
			base := index * l.objectSize
			if base >= gap.To {
				return false
			}
			from := max(gap.From, base) - base // the gap's bytes within the object
			to := min(gap.To-base, l.objectSize)
			within := BlockRange(from/BlockSize, to/BlockSize)
			if blocks := within.Intersect(o.blocks.blockSet()); blocks != nil {
				lost = append(lost, lostBlocks{index, blocks})
			}
			return true
		})
	}
	return lost, err
}

// markLost records blocks as damaged, and makes the unproven ones among them fail their checks. One that has a checksum
// keeps it, because a repair recognises the right bytes by it, and another store may share it.
func (l *layer) markLost(index uint64, blocks BlockSet) error {
	o := l.objects.get(index)
	sums := make([]Checksum, l.objectSize/BlockSize)
	if err := l.readChecksums(index, 0, sums); err != nil && !isUnreadable(err) {
		return err
	}

	var unchecked BlockSet
	for block := range blocks.Intersect(o.unproven.blockSet()).All() {
		if sums[block] == noChecksum {
			sums[block] = badChecksum
			unchecked.Add(block)
		} else if sums[block].Valid() {
			l.resetState(o, index, block, block+1)
			l.setProvisional(o, block, block+1)
			l.touchWritten(o, index, 0)
		}
	}
	for from, to := range unchecked.Runs() {
		if err := l.setChecksums(index, from, sums[from:to], writeNow); err != nil {
			return err
		}
	}
	l.bad.add(storedObject{l, index}, blocks, errShortFile)
	return nil
}
