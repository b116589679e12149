package store

import (
	"iter"
	"math/bits"
	"slices"
)

// BlockSet is a set of an object's blocks, in the form of [ObjectCopy].Blocks. Nil is empty, and sets of different
// lengths can be combined.
type BlockSet []uint64

// BlockRange returns the set of blocks [from, to).
func BlockRange(from, to uint64) BlockSet {
	if from >= to {
		return nil
	}
	b := bitmap{words: make([]uint64, wordsFor(to))}
	b.set(from, to)
	return b.words
}

// blockSet returns a copy of a bitmap, which may be nil.
func (b *bitmap) blockSet() BlockSet {
	if b == nil {
		return nil
	}
	return slices.Clone(b.words)
}

// bitmapOf converts a set of blocks to a new bitmap. It drops the blocks that lie beyond the end of an object of this
// table.
func (t *table) bitmapOf(s BlockSet) *bitmap {
	b := t.full.clone()
	for i := range b.words {
		b.words[i] &= s.word(uint64(i))
	}
	b.recount()
	return b
}

// Has reports whether the set has a block.
func (s BlockSet) Has(block uint64) bool { return s.word(block/64)>>(block%64)&1 == 1 }

func (s BlockSet) word(i uint64) uint64 {
	if i >= uint64(len(s)) {
		return 0
	}
	return s[i]
}

// Count returns the number of blocks.
func (s BlockSet) Count() (count int) {
	for _, w := range s {
		count += bits.OnesCount64(w)
	}
	return count
}

// Add adds a block.
func (s *BlockSet) Add(block uint64) {
	for uint64(len(*s)) <= block/64 {
		*s = append(*s, 0)
	}
	(*s)[block/64] |= 1 << (block % 64)
}

// All yields the blocks in ascending order.
func (s BlockSet) All() iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		for i, w := range s {
			for ; w != 0; w &= w - 1 {
				if !yield(uint64(64*i + bits.TrailingZeros64(w))) {
					return
				}
			}
		}
	}
}

// Runs yields each run [from, to) of consecutive blocks, in ascending order.
func (s BlockSet) Runs() iter.Seq2[uint64, uint64] {
	return func(yield func(from, to uint64) bool) {
		b := bitmap{words: s}
		limit := 64 * uint64(len(s))
		for at := uint64(0); at < limit; {
			set, end := b.run(at, limit)
			if set && !yield(at, end) {
				return
			}
			at = end
		}
	}
}

// Chunks divides the set into sets of at most n blocks, in ascending order.
func (s BlockSet) Chunks(n int) iter.Seq[BlockSet] {
	return func(yield func(BlockSet) bool) {
		var chunk BlockSet
		count := 0
		for block := range s.All() {
			chunk.Add(block)
			count++
			if count < n {
				continue
			}
			if !yield(chunk) {
				return
			}
			chunk = nil
			count = 0
		}
		if count > 0 {
			yield(chunk)
		}
	}
}

// Union returns a new set of the blocks in s or o. Like Intersect and Except, it returns nil if that is empty.
func (s BlockSet) Union(o BlockSet) BlockSet {
	return s.combine(o, func(a, b uint64) uint64 { return a | b })
}

// Intersect returns a new set of the blocks in both s and o.
func (s BlockSet) Intersect(o BlockSet) BlockSet {
	return s.combine(o, func(a, b uint64) uint64 { return a & b })
}

// Except returns a new set of the blocks in s that are not in o.
func (s BlockSet) Except(o BlockSet) BlockSet {
	return s.combine(o, func(a, b uint64) uint64 { return a &^ b })
}

// combine applies op to each pair of words. It begins with the last, so that the result has no trailing zero words.
func (s BlockSet) combine(o BlockSet, op func(a, b uint64) uint64) (out BlockSet) {
	for i := uint64(max(len(s), len(o))); i > 0; i-- {
		if w := op(s.word(i-1), o.word(i-1)); w != 0 {
			if out == nil {
				out = make(BlockSet, i)
			}
			out[i-1] = w
		}
	}
	return out
}
