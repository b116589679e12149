package store

import (
	"bytes"
	"crypto/sha256"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"tidemark/internal/base/record"
)

// TestEmptyTableIsSmall makes the table of the largest image: a layer of it that nothing was
// written to takes some kilobytes.
func TestEmptyTableIsSmall(t *testing.T) {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	large := newTable(ObjectsMax, 1)
	runtime.ReadMemStats(&after)
	if bytes := after.TotalAlloc - before.TotalAlloc; bytes > 64<<10 {
		t.Errorf("%d bytes", bytes)
	}
	for _, index := range []uint64{0, 65535, 65536, ObjectsMax - 1} {
		large.ensure(index).version = 1
	}
	found := 0
	large.each(0, func(_ uint64, o *object) bool { found += int(o.version); return true })
	if small := large.resized(65536); found != 4 || small.version(65535) != 1 || small.version(65536) != 0 || large.version(ObjectsMax-1) != 1 {
		t.Errorf("%d objects found", found)
	}
}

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
			d := &decoder{record.NewDecoder(short)}
			if got := d.blocks(table); !d.finish() || !slices.Equal(got.words, b.words) || got.count != b.count || len(short) > len(long)+1 {
				t.Fatalf("%x of %d blocks became %d bytes, and then %v", b.words, blocks, len(short), got)
			}
		}
	}
	for _, beyond := range [][]byte{{blocksFew, 1, 16}, {blocksFew, 2, 15, 0}, {blocksFew, 2, 1}} {
		d := &decoder{record.NewDecoder(beyond)}
		if d.blocks(newTable(1, 16)); d.finish() {
			t.Errorf("%v was taken for blocks of an object that has 16", beyond)
		}
	}
}

func TestBlockDigests(t *testing.T) {
	one := bytes.Repeat([]byte{7}, BlockSize)
	content := slices.Concat(one, make([]byte, BlockSize), []byte("the rest"))
	got := BlockDigests(nil, content)
	rest := make([]byte, BlockSize)
	copy(rest, "the rest")
	first, last := sha256.Sum256(one), sha256.Sum256(rest)
	want := []Digest{Digest(first[:16]), {}, Digest(last[:16])}
	if !slices.Equal(got, want) {
		t.Errorf("digests %x, want %x", got, want)
	}
	if again := BlockDigests(got[:1:1], content[BlockSize:]); !slices.Equal(again, want) {
		t.Errorf("appended to the first: %x, want %x", again, want)
	}
	almost := make([]byte, BlockSize)
	almost[BlockSize-1] = 1
	if d := BlockDigests(nil, almost); d[0] == (Digest{}) {
		t.Error("a block that ends in a one passes for zeroes")
	}
}

func TestContentDigest(t *testing.T) {
	if d := ContentDigest(make([]Digest, 1024)); d != (Digest{}) {
		t.Errorf("an object of zeroes has digest %x", d)
	}
	a, b := Digest{1}, Digest{2}
	if ContentDigest([]Digest{a, b}) == ContentDigest([]Digest{b, a}) {
		t.Error("the order of blocks makes no difference")
	}
}
