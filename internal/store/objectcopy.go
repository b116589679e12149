package store

import (
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// ObjectCopy is one object's content and version.
type ObjectCopy struct {
	Version events.Position `json:"version"`
	// AtLeast and AtMost bound the entries in the content: all up to AtLeast, and none after AtMost.
	AtLeast events.Position `json:"at_least"`
	AtMost  events.Position `json:"at_most"`
	// Blocks has a bit for each block of [BlockSize] bytes, starting with the lowest bit of the first word. It is set if
	// the block is allocated. Nil means none.
	Blocks []uint64 `json:"blocks"`
	// Hidden marks, like Blocks, the blocks that read as zeroes regardless of the layer below. Nil means none.
	Hidden []uint64 `json:"hidden"`
	// Data holds the allocated blocks in order, except those in Same.
	Data []byte `json:"data"`
	// Same marks, like Blocks, the blocks that were omitted because the receiver has them: see [ObjectCopy.OmitKnown]. Nil
	// means none.
	Same []uint64 `json:"same,omitempty"`
}

// check validates the copy and returns its bitmaps.
func (c *ObjectCopy) check(start events.Position, full *bitmap) (blocks, hidden *bitmap, err error) {
	if c.AtLeast < start {
		return nil, nil, fault.New(fault.NotReady, "copy of %v, sync from %v: %w", c.AtLeast, start, ErrStale)
	}
	blocks, hidden = copiedBitmap(c.Blocks, full), copiedBitmap(c.Hidden, full)
	if blocks == nil || hidden == nil || c.Same != nil || blocks.meets(hidden) || blocks.count*BlockSize != len(c.Data) ||
		c.Version == 0 && blocks.count+hidden.count > 0 || max(c.Version, c.AtLeast) > c.AtMost {
		return nil, nil, corrupt("a copy with %d bytes contradicts itself", len(c.Data))
	}
	return blocks, hidden, nil
}

// copiedBitmap converts the words of an object copy to a bitmap. It returns nil if they are invalid.
func copiedBitmap(words []uint64, full *bitmap) *bitmap {
	if words == nil {
		return &bitmap{words: make([]uint64, len(full.words))}
	}
	return checkedBitmap(slices.Clone(words), full)
}

// DigestSize is the length of a [Digest] in bytes.
const DigestSize = len(Digest{})

// AppendDigests appends the digest of each whole block.
func AppendDigests(digests, blocks []byte) []byte {
	for ; len(blocks) >= BlockSize; blocks = blocks[BlockSize:] {
		d := digestOf(blocks[:BlockSize])
		digests = append(digests, d[:]...)
	}
	return digests
}

// OmitKnown removes the blocks that the receiver already has, and marks them in Same. have marks the receiver's blocks,
// like Blocks, and digests holds their digests in order.
func (c *ObjectCopy) LeaveOut(have []uint64, digests []byte) {
	if len(have) != len(c.Blocks) {
		return
	}
	mine, theirs := bitmap{words: c.Blocks}, bitmap{words: have}
	same := make([]uint64, len(have))
	rest, data, found := c.Data[:0], c.Data, false
	for block := range uint64(64 * len(have)) {
		var asked []byte
		if theirs.has(block) {
			if len(digests) < DigestSize {
				break
			}
			asked, digests = digests[:DigestSize], digests[DigestSize:]
		}
		if !mine.has(block) {
			continue
		}
		d := data[:BlockSize]
		data = data[BlockSize:]
		if asked != nil && digestOf(d) == Digest(asked) {
			same[block/64] |= 1 << (block % 64)
			found = true
			continue
		}
		rest = append(rest, d...)
	}
	c.Data = append(rest, data...)
	if found {
		c.Same = same
	}
}

// RestoreOmitted fills in the omitted blocks from the receiver's own copy. It fails with [fault.Corrupt] if that lacks
// one of them.
func (c *ObjectCopy) PutBack(from ObjectCopy) error {
	if c.Same == nil {
		return nil
	}
	if len(c.Same) != len(c.Blocks) || len(c.Same) != len(from.Blocks) {
		return corrupt("a copy lacks blocks that it cannot have")
	}
	all, same, have := bitmap{words: c.Blocks}, bitmap{words: c.Same}, bitmap{words: from.Blocks}
	all.recount()
	whole := make([]byte, 0, all.count*BlockSize)
	rest, mine := c.Data, from.Data
	for block := range uint64(64 * len(c.Same)) {
		var own []byte
		if have.has(block) {
			own, mine = mine[:BlockSize], mine[BlockSize:]
		}
		switch {
		case same.has(block):
			if own == nil || !all.has(block) {
				return corrupt("a copy lacks block %d, which is not here", block)
			}
			whole = append(whole, own...)
		case all.has(block):
			if len(rest) < BlockSize {
				return corrupt("a copy ends before block %d", block)
			}
			whole, rest = append(whole, rest[:BlockSize]...), rest[BlockSize:]
		}
	}
	c.Data, c.Same = append(whole, rest...), nil
	return nil
}
