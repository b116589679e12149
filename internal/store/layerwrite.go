package store

import (
	"cmp"
	"fmt"

	"tidemark/internal/base/record"
)

// The functions of this file change a layer's files. applying is held, and those that take an object also need the
// locks that exclude its readers.

// writeFile writes to the layer's file, and leaves the checksums to the caller.
func (l *layer) writeFile(off uint64, p []byte) error {
	l.unsynced = true
	if _, err := l.file.WriteAt(p, int64(off)); err != nil {
		return fmt.Errorf("write %d bytes at %d of layer %d: %w", len(p), off, l.id, err)
	}
	return nil
}

// setChecksums stores the checksums of an object's blocks, from block first on.
func (l *layer) setChecksums(index, first uint64, sums []Checksum, when timing) error {
	l.unsynced = true
	if err := l.sums.set(l.blockNumber(index, first), sums, when); err != nil {
		return fmt.Errorf("write checksums of %s: %w", layerObjectName(l.id, index), err)
	}
	return nil
}

// wholeBlocks returns the part of bytes [from, to) that consists of whole blocks. What precedes it lies in one block,
// and so does what follows.
func wholeBlocks(from, to uint64) (start, end uint64) {
	start = min(to, blockEnd(from))
	return start, max(start, to/BlockSize*BlockSize)
}

// write writes consecutive pieces of data to whole blocks of an object, from block first on.
func (l *layer) write(o *object, index, first uint64, pieces [][]byte) error {
	off := l.blockNumber(index, first) * BlockSize
	if len(pieces) == 1 {
		if err := l.writeFile(off, pieces[0]); err != nil {
			return err
		}
	} else if err := l.file.WriteVector(pieces, int64(off)); err != nil {
		return fmt.Errorf("write at %d of layer %d: %w", off, l.id, err)
	}
	return l.finishWrite(o, index, first, pieces)
}

// finishWrite gives the blocks that were written with pieces their checksums, and allocates them.
func (l *layer) finishWrite(o *object, index, first uint64, pieces [][]byte) error {
	var buffer [checkedBlocks]Checksum
	sums := buffer[:0]
	end := first // the block that is being summed
	crc := uint32(0)
	filled := 0 // how many of its bytes crc covers; a block may span pieces
	for _, p := range pieces {
		for len(p) > 0 {
			if len(sums) == len(buffer) {
				if err := l.setChecksums(index, end-checkedBlocks, sums, writeLater); err != nil {
					return err
				}
				sums = sums[:0]
			}
			n := min(len(p), BlockSize-filled)
			crc = record.Checksum(crc, p[:n])
			filled += n
			p = p[n:]
			if filled == BlockSize {
				sums = append(sums, placeCRC(l.blockNumber(index, end), crc))
				end++
				crc = 0
				filled = 0
			}
		}
	}
	if err := l.setChecksums(index, end-uint64(len(sums)), sums, writeLater); err != nil {
		return err
	}
	l.allocate(o, index, first, end)
	return nil
}

// patch changes bytes [from, to) of an object, which lie in one block, by calling change with them. The block keeps its
// state, so a checksum is never computed over bytes that are known to be wrong, and proves no more than the old one.
func (l *layer) patch(o *object, index, from, to uint64, change func(part []byte, at uint64)) error {
	if from == to {
		return nil
	}
	block := from / BlockSize
	content := borrowBlock()
	defer returnBlock(content)
	was, err := l.readForPatch(index, from, to, content[:])
	if err != nil {
		return err
	}
	change(content[from%BlockSize:][:to-from], from)

	number := l.blockNumber(index, block)
	sum := noChecksum
	switch {
	case was.State == BlockBad:
		sum = badChecksum
	case was.Provisional:
		sum = ChecksumOf(number, content[:]).provisional()
	case was.State != BlockUnproven:
		sum = ChecksumOf(number, content[:])
	}
	when := writeLater
	if o.blocks.has(block) { // replay will check this block again, so its checksum must survive a kill
		when = writeNow
	}
	if was.State == BlockBad { // durably first, or replay would take the mismatch for a torn write
		if err := l.markBad(index, block); err != nil {
			return err
		}
	}

	// The whole block is written, because a disk rejects a smaller write to an unreadable block.
	if err := l.writeFile(number*BlockSize, content[:]); err != nil {
		return err
	}
	if err := l.setChecksums(index, block, []Checksum{sum}, when); err != nil {
		return err
	}

	l.allocate(o, index, block, block+1)
	switch {
	case was.State == BlockBad:
		l.bad.carried(l, index, l.objects.only(block))
	case was.Provisional:
		l.setProvisional(o, block, block+1)
	case was.State == BlockUnproven:
		l.setUnproven(o, block, block+1)
	}
	return nil
}

// readForPatch fills p with the block in which bytes [from, to) of an object are about to change, and returns its
// state. It records the damage if the block is bad.
func (l *layer) readForPatch(index, from, to uint64, p []byte) (BlockCheck, error) {
	block := from / BlockSize
	holder, _ := l.holder(index, block, block+1)
	coversLastBlock := from%BlockSize == 0 && index*l.objectSize+to >= l.size // none of its old content remains
	if holder == nil || coversLastBlock {
		clear(p)
		return BlockCheck{State: BlockHole}, nil
	}
	var checks [1]BlockCheck
	cause, err := holder.check(index, block, p, checks[:])
	if cause == nil {
		return checks[0], err
	}
	// Once replay has closed a layer, it has repeated all writes to it.
	if l.interrupted.Load() && holder.mayBeTorn(index, block, checks[0]) && !l.isMarkedBad(index, block) {
		return BlockCheck{State: BlockUnproven}, nil
	}
	holder.bad.found(holder, index, holder.objects.only(block), cause)
	return BlockCheck{State: BlockBad}, nil
}

func toZeroes(part []byte, _ uint64) { clear(part) }

// zero makes bytes [from, to) of an object read as zeroes and allocates their blocks.
func (l *layer) zero(o *object, index, from, to uint64) error {
	start, end := wholeBlocks(from, to)
	if err := l.patch(o, index, end, to, toZeroes); err != nil {
		return err
	}
	if start < end {
		if err := l.zeroBlocks(o, index, start/BlockSize, end/BlockSize); err != nil {
			return err
		}
	}
	return l.patch(o, index, from, start, toZeroes)
}

// zeroBlocks is zero for blocks [first, end).
func (l *layer) zeroBlocks(o *object, index, first, end uint64) error {
	off := l.blockNumber(index, first) * BlockSize
	length := (end - first) * BlockSize
	if err := l.file.ZeroRange(int64(off), int64(length)); err != nil {
		return fmt.Errorf("zero %d bytes at %d of layer %d: %w", length, off, l.id, err)
	}
	var buffer [checkedBlocks]Checksum
	for block := first; block < end; block += checkedBlocks {
		sums := buffer[:min(end-block, checkedBlocks)]
		for i := range sums {
			sums[i] = placeCRC(l.blockNumber(index, block+uint64(i)), zeroesCRC)
		}
		if err := l.setChecksums(index, block, sums, writeLater); err != nil {
			return err
		}
	}
	l.allocate(o, index, first, end)
	return nil
}

// discard frees the whole blocks of bytes [from, to) of an object, hides the parent's data there, and zeroes the
// partial blocks at the ends. It does not punch the file.
func (l *layer) discard(o *object, index, from, to uint64) error {
	start, end := wholeBlocks(from, to)
	if err := l.zeroPart(o, index, from, start); err != nil {
		return err
	}
	if err := l.zeroPart(o, index, end, to); err != nil {
		return err
	}
	firstBlock, endBlock := start/BlockSize, end/BlockSize
	if firstBlock < endBlock {
		l.free(o, index, firstBlock, endBlock)
		if shown := l.overlapBlocks(index); firstBlock < shown {
			l.objects.hide(o, firstBlock, min(endBlock, shown))
		}
	}
	return nil
}

// zeroPart zeroes a part of one block, unless that is a hole.
func (l *layer) zeroPart(o *object, index, from, to uint64) error {
	if from == to {
		return nil
	}
	if holder, _ := l.holder(index, from/BlockSize, from/BlockSize+1); holder == nil {
		return nil
	}
	return l.patch(o, index, from, to, toZeroes)
}

// punch releases the disk space of a range of the file, and that of its checksums.
func (l *layer) punch(from, to uint64) error {
	if from >= to {
		return nil
	}
	l.unsynced = true
	err := l.file.PunchHole(int64(from), int64(to-from))
	if err == nil {
		err = l.sums.punch(from/BlockSize, to/BlockSize)
	}
	if err != nil {
		return fmt.Errorf("punch %d bytes at %d of layer %d: %w", to-from, from, l.id, err)
	}
	return nil
}

// writeBlocks writes whole blocks that were read elsewhere, from block first on, with the checksums that preserve their
// states. If checks is nil, all are good. No reader may see the blocks before adopt.
func (l *layer) writeBlocks(index, first uint64, p []byte, checks []BlockCheck) error {
	number := l.blockNumber(index, first)
	if err := l.writeFile(number*BlockSize, p); err != nil {
		return err
	}
	sums := make([]Checksum, len(p)/BlockSize)
	for i := range sums {
		var c BlockCheck
		if checks != nil {
			c = checks[i]
		}
		sums[i] = c.carriedSum(number+uint64(i), p[i*BlockSize:][:BlockSize])
	}
	return l.setChecksums(index, first, sums, writeNow) // so that a full disk fails this call, not a checkpoint
}

// carriedSum returns the checksum to store with a copy of the block. A bad block keeps a checksum that it fails, by
// which a repair can recognise the right bytes.
func (c BlockCheck) carriedSum(number uint64, data []byte) Checksum {
	switch {
	case c.State == BlockUnproven && !c.Provisional:
		return noChecksum
	case c.State == BlockBad && (c.Sum == noChecksum || c.Sum.Fits(ChecksumOf(number, data))):
		return badChecksum
	case c.Sum == noChecksum:
		return ChecksumOf(number, data)
	}
	return c.Sum
}

// copied is the blocks of a copy that are not good. Any bitmap may be nil.
type copied struct{ unproven, provisional, bad *bitmap }

// add records which of the checked blocks, from block first on, are not good. t is the table of their layer.
func (c *copied) add(t *table, first uint64, checks []BlockCheck) {
	for i, check := range checks {
		switch block := first + uint64(i); {
		case check.Provisional:
			c.provisional, _ = t.with(c.provisional, block, block+1)
		case check.State == BlockUnproven:
			c.unproven, _ = t.with(c.unproven, block, block+1)
		case check.State == BlockBad:
			c.bad, _ = t.with(c.bad, block, block+1)
		}
	}
}

// adopt allocates blocks that writeBlocks has written, and records which are not good. blocks may be nil.
func (l *layer) adopt(o *object, index uint64, blocks *bitmap, c copied) {
	for from, to := range blocks.ranges {
		l.allocate(o, index, from, to)
	}
	for from, to := range c.unproven.ranges {
		l.setUnproven(o, from, to)
	}
	for from, to := range c.provisional.ranges {
		l.setProvisional(o, from, to)
	}
	if c.bad != nil && c.bad.count > 0 {
		l.bad.carried(l, index, c.bad)
	}
}

// prove stores the checksums of allocated blocks, from block first on. The blocks are then neither unproven nor known
// to be damaged. The next checkpoint makes that durable. The layer may be shared.
func (l *layer) prove(o *object, index, first uint64, sums ...Checksum) error {
	if err := l.setChecksums(index, first, sums, writeNow); err != nil {
		return err
	}
	l.resetState(o, index, first, first+uint64(len(sums)))
	l.touchWritten(o, index, 0)
	return nil
}

// protect is prove for blocks that stay unproven: it stores their checksums as provisional ones.
func (l *layer) protect(o *object, index, first uint64, sums ...Checksum) error {
	stored := make([]Checksum, len(sums))
	for i, sum := range sums {
		stored[i] = sum.provisional()
	}
	if err := l.prove(o, index, first, stored...); err != nil {
		return err
	}
	l.setProvisional(o, first, first+uint64(len(sums)))
	return nil
}

// markBad durably makes a block bad, whatever its bytes are.
func (l *layer) markBad(index, block uint64) error {
	if err := l.setChecksums(index, block, []Checksum{badChecksum}, writeNow); err != nil {
		return err
	}
	if err := cmp.Or(l.sums.file.Sync(), l.sums.file.SyncNames()); err != nil { // this may be the layer's first write
		return fmt.Errorf("sync the checksums of layer %d: %w", l.id, err)
	}
	return nil
}

// isMarkedBad reports whether markBad was called for a block, also if a crash has undone its allocation since.
func (l *layer) isMarkedBad(index, block uint64) bool {
	var sum [1]Checksum
	return l.readChecksums(index, block, sum[:]) == nil && sum[0] == badChecksum
}

// markUnproven sets the unproven bits of the given blocks, as far as they are allocated. A block that matches its
// checksum stays good.
func (l *layer) markUnproven(o *object, index uint64, blocks *bitmap) {
	before := l.unproven
	unallocated := blocks.except(o.blocks, nil)
	allocated := blocks.except(unallocated, nil)
	for from, to := range allocated.ranges {
		l.setUnproven(o, from, to)
	}
	if l.unproven != before {
		l.touchWritten(o, index, 0)
	}
}

// distrust is markUnproven for all blocks but those that are known to be bad. It is for a layer whose data may have
// changed without their checksums.
func (l *layer) distrust() {
	l.objects.each(0, func(index uint64, o *object) bool {
		l.markUnproven(o, index, o.blocks.except(l.bad.known(l, index), nil))
		return true
	})
}
