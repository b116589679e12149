package store

import (
	"math/rand/v2"
	"runtime"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
)

// liveBytes returns the size of the heap without garbage.
func liveBytes() int64 {
	runtime.GC()
	runtime.GC() // a pool keeps its content for one collection
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

// applyOne applies a message with one entry that the model of the journal does not see.
func applyOne(t testing.TB, r *Store, j *journal, e events.Event, before ...events.Position) {
	t.Helper()
	builder := events.NewBatchBuilder(nil)
	builder.Append(events.Entry{Before: before, Event: e})
	mustApply(t, r, seal(t, j, builder))
}

// scatterBlocks writes random blocks of image 1, and returns their offsets.
func scatterBlocks(t testing.TB, r *Store, j *journal, rng *rand.Rand, count int) (offsets []int64) {
	t.Helper()
	img, _ := r.Image(1)
	data := make([]byte, BlockSize)
	for range count {
		off := rng.Uint64N(img.Size()/BlockSize) * BlockSize
		applyOne(t, r, j, events.Written{Image: 1, Offset: off, Data: data}, img.ObjectVersion(off/img.ObjectSize()))
		offsets = append(offsets, int64(off))
	}
	return offsets
}

// It is not parallel, because it measures the heap of the process.
func TestMemoryFollowsTheBlocksWritten(t *testing.T) {
	const blocks, bytesPerBlock = 3000, 320
	rng, dir := rand.New(rand.NewPCG(1, 2)), newDir(t)
	r, j := create1(t, vfs.OS(), dir), newJournal(rng.IntN)
	j.claim(1)
	mustApply(t, r, j.messages[0])
	applyOne(t, r, j, events.ImageCreated{Image: 1, Name: "a", Size: 8 << 40, ObjectSize: ObjectSizeDefault}, 0)
	mustCheckpoint(t, r)
	empty := liveBytes()
	want := func(what string, most int64) {
		t.Helper()
		mustCheckpoint(t, r)
		got := (liveBytes() - empty) / blocks
		if t.Logf("%s: %d bytes for each block", what, got); got > most {
			t.Errorf("that is more than %d", most)
		}
	}
	offsets := scatterBlocks(t, r, j, rng, blocks)
	want("written", bytesPerBlock)

	img, _ := r.Image(1)
	for _, off := range offsets {
		if _, err := img.ReadAt(make([]byte, 1), off); err != nil {
			t.Fatal(err)
		}
	}
	want("read, with their checksums in the cache", 3*bytesPerBlock/2)

	applyOne(t, r, j, events.ImageRemoved{Image: 1}, img.Version())
	want("removed", bytesPerBlock/10)
	runtime.KeepAlive(img) // as a session does that has not noticed the removal
}
