package store

import (
	"math/bits"

	"tidemark/internal/base/vfs"
)

// Above many snapshots, neighbouring blocks lie in different layers. So a read walks the chain once for all of its
// blocks, and fetches their fragments together. A fragment that is not in the page cache, or fails its checksums, is
// then read by itself.

// fragment is blocks [from, to) of an object, in the layer that stores them.
type fragment struct {
	layer    *layer
	from, to uint64
}

// readShown fills p with whole blocks of an object, from block first on, and verifies their checksums. Each block comes
// from the uppermost layer that stores it, from l down, and holes read as zeroes. p holds at most checkedBlocks blocks.
func (l *layer) readShown(index, first uint64, p []byte) (err error) {
	var buffer [checkedBlocks]fragment
	fragments, holes := l.appendFragments(buffer[:0], index, first, uint64(len(p))/BlockSize)
	switch {
	case len(fragments) == 1:
		f := fragments[0]
		err = f.layer.readBlocks(index, f.from, f.part(p, first))
	case len(fragments) > 1:
		err = readFragments(fragments, index, first, p)
	}
	if err != nil {
		clear(p) // it may hold bytes that were never checked
		return err
	}
	for holes != 0 {
		var hole fragment
		hole, holes = nextFragment(nil, first, holes)
		clear(hole.part(p, first))
	}
	return nil
}

// appendFragments finds where count blocks of an object are stored, from block first on, as a read of l sees them. It
// walks from l down, and appends a fragment for each group of consecutive blocks that one layer stores. holes has a bit
// for each block that reads as zeroes instead, and its lowest bit stands for block first. count is at most 64.
func (l *layer) appendFragments(fragments []fragment, index, first, count uint64) (_ []fragment, holes uint64) {
	holes = lowBits(count)
	sought := holes // the blocks that may still come from l or a layer below it
	for ; sought != 0; l = l.parent {
		if o := l.objects.get(index); o != nil {
			own := sought & o.blocks.window(first)
			holes = holes &^ own
			sought = sought &^ own &^ o.hidden.window(first)
			for own != 0 {
				var f fragment
				f, own = nextFragment(l, first, own)
				fragments = append(fragments, f)
			}
		}
		overlapEnd := max(first, l.overlapBlocks(index))
		sought &= lowBits(overlapEnd - first) // the parent shows only within the overlap
	}
	return fragments, holes
}

// window returns blocks [first, first+64) as the bits of a word. A nil bitmap has none.
func (b *bitmap) window(first uint64) uint64 {
	if b == nil {
		return 0
	}
	word, shift := first/64, first%64
	low := b.words[word] >> shift
	high := BlockSet(b.words).word(word+1) << (64 - shift)
	return low | high
}

// lowBits returns a word with the lowest n bits set, or all if n is 64 or more.
func lowBits(n uint64) uint64 { return 1<<n - 1 }

// nextFragment returns the first group of consecutive blocks in the bit mask blocks as a fragment of the layer l, and
// the mask without that group. The mask's lowest bit stands for block first.
func nextFragment(l *layer, first, blocks uint64) (_ fragment, rest uint64) {
	from := uint64(bits.TrailingZeros64(blocks))
	length := uint64(bits.TrailingZeros64(^(blocks >> from)))
	to := from + length
	return fragment{layer: l, from: first + from, to: first + to}, blocks &^ lowBits(to)
}

// part returns the fragment's part of a buffer that begins with block first.
func (f fragment) part(p []byte, first uint64) []byte {
	return p[(f.from-first)*BlockSize : (f.to-first)*BlockSize]
}

// readFragments reads each fragment (consecutive blocks in one layer's file) into its part of p, which begins with
// block first of the object. It first tries to get all fragments from the page cache at once. A fragment that is not
// cached, or that fails its checksums, is read again by readBlocks, which alone decides that a block is bad.
func readFragments(fragments []fragment, index, first uint64, p []byte) error {
	var buffer [checkedBlocks]vfs.Read
	reads := buffer[:len(fragments)]
	for i, f := range fragments {
		off := f.layer.blockNumber(index, f.from) * BlockSize
		reads[i] = vfs.Read{File: f.layer.file, Off: int64(off), Data: f.part(p, first)}
	}
	vfs.ReadCached(reads)
	for i, f := range fragments {
		if reads[i].Done && f.layer.passes(index, f.from, reads[i].Data) {
			continue
		}
		if err := f.layer.readBlocks(index, f.from, reads[i].Data); err != nil {
			return err
		}
	}
	return nil
}
