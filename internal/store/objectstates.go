package store

import (
	"encoding/binary"
	"iter"
	"slices"
)

// fill reads the given blocks into c, which must be empty, and records which of them are good or bad. It calls inspect
// for each group of consecutive blocks, to read their data and to check them against their checksums. blocks may be
// nil.
func (c *ObjectCopy) fill(blocks *bitmap, inspect func(first uint64, p []byte, checks []BlockCheck) error) error {
	if blocks == nil {
		return nil
	}
	c.Blocks = blocks.blockSet()
	size := blocks.count * BlockSize
	c.Data = slices.Grow(c.Data, size)[:size]
	checks := make([]BlockCheck, blocks.count)
	if err := c.eachRun(checks, inspect); err != nil {
		return err
	}
	c.setChecks(checks)
	return nil
}

// eachRun calls f with each run of allocated blocks, and with its part of Data and of checks.
func (c *ObjectCopy) eachRun(checks []BlockCheck, f func(first uint64, p []byte, checks []BlockCheck) error) error {
	done := uint64(0)
	for from, to := range BlockSet(c.Blocks).Runs() {
		end := done + to - from
		if err := f(from, c.Data[done*BlockSize:end*BlockSize], checks[done:end]); err != nil {
			return err
		}
		done = end
	}
	return nil
}

// allocated yields, for each allocated block, its place among the allocated blocks and its number in the object.
func (c *ObjectCopy) allocated() iter.Seq2[int, uint64] {
	return slices.All(slices.Collect(BlockSet(c.Blocks).All()))
}

// dataOf returns the i-th of the allocated blocks.
func (c *ObjectCopy) dataOf(i int) []byte { return c.Data[i*BlockSize:][:BlockSize] }

// checks returns the state of each allocated block, in order. The caller must have made sure that c is well-formed.
func (c *ObjectCopy) checks() []BlockCheck {
	checks := make([]BlockCheck, BlockSet(c.Blocks).Count())
	expected := c.Expected
	for i, block := range c.allocated() {
		switch {
		case c.Good.Has(block):
			checks[i].State = BlockGood
		case c.Bad.Has(block):
			checks[i] = BlockCheck{State: BlockBad, Sum: Checksum(binary.LittleEndian.Uint32(expected))}
			expected = expected[expectedSize:]
		default:
			checks[i].State = BlockUnproven
		}
	}
	return checks
}

// setChecks replaces Good, Bad and Expected according to checks, which has the state of each allocated block in order.
func (c *ObjectCopy) setChecks(checks []BlockCheck) {
	c.Good = nil
	c.Bad = nil
	c.Expected = nil
	for i, block := range c.allocated() {
		if checks[i].State == BlockGood {
			c.Good.Add(block)
		} else if checks[i].State == BlockBad {
			c.Bad.Add(block)
			c.Expected = binary.LittleEndian.AppendUint32(c.Expected, uint32(checks[i].Sum))
		}
	}
}

// RepairFrom replaces bad blocks in a received object by the blocks of local, the receiver's own copy of that object. A
// local block is taken if it matches the checksum that the bad block should have. It is also taken if it is good and
// sameVersion is true, which says that both copies have the same version of the object. offset is where the object
// begins in its image. RepairFrom fails with [fault.Corrupt] if c contradicts itself.
func (c *ObjectCopy) RepairFrom(local ObjectCopy, offset uint64, sameVersion bool) error {
	if c.Bad == nil {
		return nil
	}
	if !c.wellFormed() {
		return c.errContradicts()
	}
	own := map[uint64][]byte{}
	for i, block := range local.allocated() {
		own[block] = local.dataOf(i)
	}
	checks := c.checks()
	for i, block := range c.allocated() {
		if checks[i].State != BlockBad || own[block] == nil {
			continue
		}
		sum := ChecksumOf(offset/BlockSize+block, own[block])
		switch {
		case sameVersion && local.Good.Has(block), checks[i].Sum == sum:
			checks[i].State = BlockGood
		case checks[i].Sum.Fits(sum): // only a provisional checksum matches
			checks[i].State = BlockUnproven
		default:
			continue
		}
		copy(c.dataOf(i), own[block])
	}
	c.setChecks(checks)
	return nil
}
