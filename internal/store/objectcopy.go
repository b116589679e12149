package store

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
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
	// Good and Bad mark the allocated blocks that have passed and failed their checksums. The others are unproven.
	// Data holds a bad block as it was read, or zeroes.
	Good BlockSet `json:"good,omitempty"`
	Bad  BlockSet `json:"bad,omitempty"`
	// Expected holds the stored checksum of each bad block, in order: 32 bits, little-endian.
	Expected []byte `json:"expected,omitempty"`
}

// expectedSize is the length of a checksum in [ObjectCopy].Expected.
const expectedSize = 4

// wellFormed reports whether the copy agrees with itself. It must have data for exactly its allocated blocks, none of
// them omitted, and an expected checksum for each bad block. Only allocated blocks may be listed as good or bad, and
// none as both.
func (c *ObjectCopy) wellFormed() bool {
	hasAllData := c.Same == nil && BlockSet(c.Blocks).Count()*BlockSize == len(c.Data)
	hasAllExpected := c.Bad.Count()*expectedSize == len(c.Expected)
	if !hasAllData || !hasAllExpected {
		return false
	}
	goodAndBad := c.Good.Intersect(c.Bad)
	unallocated := c.Good.Union(c.Bad).Except(c.Blocks)
	return goodAndBad == nil && unallocated == nil
}

func (c *ObjectCopy) errContradicts() error {
	return corrupt("a copy with %d bytes contradicts itself", len(c.Data))
}

// check validates an object that was received in a first sync, and returns the bitmaps of its allocated and hidden
// blocks. start is the position at which the sync began, and the object must not be older than that. full has all
// blocks that an object can have.
func (c *ObjectCopy) check(start events.Position, full *bitmap) (blocks, hidden *bitmap, err error) {
	if c.AtLeast < start {
		return nil, nil, fault.New(fault.NotReady, "copy of %v, sync from %v: %w", c.AtLeast, start, ErrStale)
	}
	blocks = copiedBitmap(c.Blocks, full)
	hidden = copiedBitmap(c.Hidden, full)
	if blocks == nil || hidden == nil || !c.wellFormed() {
		return nil, nil, c.errContradicts()
	}
	lacksVersion := c.Version == 0 && blocks.count+hidden.count > 0
	beyondAtMost := max(c.Version, c.AtLeast) > c.AtMost
	if blocks.intersects(hidden) || lacksVersion || beyondAtMost {
		return nil, nil, c.errContradicts()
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

// OmitKnown removes from Data the blocks whose bytes the receiver already has, and marks them in Same. have is the
// bitmap of the receiver's blocks, in the form of Blocks, and digests holds the digests of those blocks in order. An
// omitted block stays listed as good or bad as it is here, whatever state the receiver's block has.
func (c *ObjectCopy) OmitKnown(have []uint64, digests []byte) {
	if len(have) != len(c.Blocks) {
		return
	}
	mine := bitmap{words: c.Blocks}
	theirs := bitmap{words: have}
	same := make([]uint64, len(have))
	kept := c.Data[:0] // the blocks that stay, moved together in place
	data := c.Data     // the blocks that are not examined yet
	found := false
	for block := range uint64(64 * len(have)) {
		var theirDigest []byte
		if theirs.has(block) {
			if len(digests) < DigestSize {
				break
			}
			theirDigest = digests[:DigestSize]
			digests = digests[DigestSize:]
		}
		if !mine.has(block) {
			continue
		}
		content := data[:BlockSize]
		data = data[BlockSize:]
		if theirDigest != nil && digestOf(content) == Digest(theirDigest) {
			same[block/64] |= 1 << (block % 64)
			found = true
			continue
		}
		kept = append(kept, content...)
	}
	c.Data = append(kept, data...)
	if found {
		c.Same = same
	}
}

// RestoreOmitted fills in the omitted blocks from local, the receiver's own copy of the object. It fails with
// [fault.Corrupt] if that lacks one of them.
func (c *ObjectCopy) RestoreOmitted(local ObjectCopy) error {
	if c.Same == nil {
		return nil
	}
	if len(c.Same) != len(c.Blocks) || len(c.Same) != len(local.Blocks) {
		return corrupt("a copy lacks blocks that it cannot have")
	}

	all := bitmap{words: c.Blocks}
	same := bitmap{words: c.Same}
	have := bitmap{words: local.Blocks}
	all.recount()
	whole := make([]byte, 0, all.count*BlockSize)
	received, localData := c.Data, local.Data // what is left of each
	for block := range uint64(64 * len(c.Same)) {
		var own []byte
		if have.has(block) {
			own = localData[:BlockSize]
			localData = localData[BlockSize:]
		}
		switch {
		case same.has(block):
			if own == nil || !all.has(block) {
				return corrupt("a copy lacks block %d, which is not here", block)
			}
			whole = append(whole, own...)
		case all.has(block):
			if len(received) < BlockSize {
				return corrupt("a copy ends before block %d", block)
			}
			whole = append(whole, received[:BlockSize]...)
			received = received[BlockSize:]
		}
	}
	c.Data = append(whole, received...)
	c.Same = nil
	return nil
}

// Digest identifies content by the first 16 bytes of its SHA-256. A block of zeroes has the zero Digest, whether it was
// written or is a hole.
type Digest [16]byte

// MarshalText writes the digest in hexadecimal.
func (d Digest) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, d[:]), nil }

// UnmarshalText reads what MarshalText writes.
func (d *Digest) UnmarshalText(text []byte) error {
	digits := 2 * len(d)
	n, err := hex.Decode(d[:], text[:min(len(text), digits)])
	if err != nil || n < len(d) || len(text) > digits {
		return fmt.Errorf("%.40q is not a digest", text)
	}
	return nil
}

// BlockDigests appends to dst the digest of each block of [BlockSize] bytes of content; a
// last block that is shorter counts as if zeroes followed it.
func BlockDigests(dst []Digest, content []byte) []Digest {
	var padded [BlockSize]byte
	for len(content) > 0 {
		block := content[:min(BlockSize, len(content))]
		content = content[len(block):]
		if len(block) < BlockSize {
			n := copy(padded[:], block)
			clear(padded[n:])
			block = padded[:]
		}
		dst = append(dst, digestOf(block))
	}
	return dst
}

// digestOf returns the digest of one whole block.
func digestOf(block []byte) Digest {
	if allZero(block) {
		return Digest{}
	}
	sum := sha256.Sum256(block)
	return Digest(sum[:len(Digest{})])
}

// allZero reports whether p holds zeroes only: every byte equals the one before it, and
// the first is zero.
func allZero(p []byte) bool {
	return len(p) == 0 || (p[0] == 0 && bytes.Equal(p[1:], p[:len(p)-1]))
}

// ContentDigest identifies an object's content by the digests of its blocks; that of an
// object that reads as zeroes is the zero Digest.
func ContentDigest(blocks []Digest) Digest {
	sum := sha256.New()
	zeroes := true
	for i := range blocks {
		sum.Write(blocks[i][:])
		zeroes = zeroes && blocks[i] == Digest{}
	}
	if zeroes {
		return Digest{}
	}
	return Digest(sum.Sum(nil)[:len(Digest{})])
}
