package store

import (
	"errors"
	"fmt"

	"go.etcd.io/bbolt"
)

// markShortFiles finds allocated blocks that lie beyond the end of their layer's file, when the store is opened, and
// durably marks them as bad.
//
// This matters for blocks without a reliable checksum. A later write at a higher offset would extend the file, and they
// would then read as zeroes without any error. Such blocks are always real damage, and never the result of a crash:
// data are synced before the checkpoint that allocates them, and the store never shrinks a layer's file.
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

// markBlocksBeyondEnd marks as bad the allocated blocks that lie beyond the end of the layer's file. It adds the
// changed objects to the transaction c, and syncs the checksum file.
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

// blocksBeyondEnd returns the allocated blocks that the layer's file lacks because it is too short. It looks only at a
// layer that has blocks without a reliable checksum, or that may get some during its recovery from a crash. In any
// other layer, the checksums reveal the loss.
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

// markLost records as damaged some blocks of an object that are missing from the layer's file. It also ensures that
// they fail their checks, which a block that is flagged as unproven otherwise never does.
//
// Such a block gets the mark for bad blocks if it has no checksum. If it has one, it keeps it, and is flagged as
// provisional instead, so that the checksum is enforced. A repair recognises the right bytes by that checksum, and
// another store that shares the file may rely on it.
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
