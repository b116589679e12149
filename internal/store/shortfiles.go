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
		lost, err := l.blocksBeyondEnd()
		for i := 0; i < len(lost) && err == nil; i++ {
			err = l.markLost(lost[i].index, lost[i].blocks)
		}
		if err == nil && len(lost) > 0 {
			c.addObjects(l)
			err = l.sums.sync()
		}
		if err != nil {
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
			within := BlockRange((max(gap.From, base)-base)/BlockSize, min(gap.To-base, l.objectSize)/BlockSize)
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
