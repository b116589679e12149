package store

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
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

// The indices crowd around the ends of words, pages and groups.
func TestTableMatchesModel(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 4))
	table, want := newTable(3*objectsPerGroup-1, 1), map[uint64]*object{}
	for range 3000 {
		index := min(table.count-1, anyOf(rng, []uint64{0, 2})*objectsPerGroup+
			anyOf(rng, []uint64{0, 1, 63, 64, 255})*objectsPerPage+anyOf(rng, []uint64{0, 63, 64, 200, 255}))
		if got := table.get(index); got != want[index] {
			t.Fatalf("object %d is %p, not %p", index, got, want[index])
		}
		if want[index] == nil || rng.IntN(3) == 0 {
			want[index] = cmp.Or(want[index], table.ensure(index))
		} else {
			table.remove(index)
			delete(want, index)
		}
		later := slices.DeleteFunc(slices.Sorted(maps.Keys(want)), func(i uint64) bool { return i <= index })
		var visited, stepped []uint64
		table.each(index+1, func(i uint64, _ *object) bool { visited = append(visited, i); return true })
		for i := table.nextIndex(index); i < table.count; i = table.nextIndex(i) {
			if table.get(i) != nil {
				stepped = append(stepped, i)
			}
		}
		if !slices.Equal(visited, later) || !slices.Equal(stepped, later) {
			t.Fatalf("after %d come %v and %v, not %v", index, visited, stepped, later)
		}
	}
	table.each(0, func(index uint64, _ *object) bool { table.remove(index); return true })
	for i := range table.groups {
		if table.groups[i].Load() != nil {
			t.Errorf("group %d outlives its objects", i)
		}
	}
}

// A reader holds only the lock of its own object, so neighbours come and go under it.
func TestAnObjectIsFoundWhileItsNeighboursChange(t *testing.T) {
	const index = 100*objectsPerPage + 100
	table := newTable(objectsPerGroup, 1)
	want := table.ensure(index)
	var writer sync.WaitGroup
	var done atomic.Bool
	writer.Go(func() {
		defer done.Store(true)
		for _, i := range rand.New(rand.NewPCG(5, 6)).Perm(objectsPerGroup) {
			if table.ensure(uint64(i)); i%2 == 1 {
				table.remove(uint64(i))
			}
		}
	})
	defer writer.Wait()
	for !done.Load() {
		if got := table.get(index); got != want {
			t.Fatalf("the object is %p, not %p", got, want)
		}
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
