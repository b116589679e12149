package store

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// TestFewBlocksAreRecordedShortly: any set of blocks comes back as it was, and never takes more than its words.
func TestFewBlocksAreRecordedShortly(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for _, blocks := range []uint64{2, 16, 1024, ObjectSizeMax / BlockSize} {
		table := newTable(1, blocks)
		for range 200 {
			var b *bitmap
			for range 1 + rng.Uint64N(blocks/8+1) {
				at := rng.Uint64N(blocks)
				b, _ = table.with(b, at, at+1)
			}
			short, long := appendBlocks(nil, b, table.full, true), appendBlocks(nil, b, table.full, false)
			d := &decoder{b: short}
			if got := d.blocks(table); !d.finish() || !slices.Equal(got.words, b.words) || got.count != b.count || len(short) > len(long)+1 {
				t.Fatalf("%x of %d blocks became %d bytes, and then %v", b.words, blocks, len(short), got)
			}
		}
	}
	for _, beyond := range [][]byte{{blocksFew, 1, 16}, {blocksFew, 2, 15, 0}, {blocksFew, 2, 1}} {
		d := &decoder{b: beyond}
		if d.blocks(newTable(1, 16)); d.finish() {
			t.Errorf("%v was taken for blocks of an object that has 16", beyond)
		}
	}
}
