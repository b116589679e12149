package store

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// comparer is an image or a snapshot.
type comparer interface {
	Size() uint64
	Changed(since *Snapshot, offset, length uint64, most int) ([]ChangeRun, error)
}

// changedBlocks lists the blocks that have changed, asking for a few stretches at a time.
func changedBlocks(t *testing.T, of comparer, since *Snapshot) (blocks []uint64) {
	t.Helper()
	for at := uint64(0); at < of.Size(); {
		found, err := of.Changed(since, at, of.Size()-at, 3)
		if err != nil || len(found) == 0 || len(found) > 3 {
			t.Errorf("changes from byte %d on: %v, %v", at, found, err)
			return nil
		}
		for _, s := range found {
			for b := at / BlockSize; s.Changed && b*BlockSize < at+s.Length; b++ {
				blocks = append(blocks, b)
			}
			at += s.Length
		}
	}
	return blocks
}

func snapshotNamed(t *testing.T, img *Image, name string) *Snapshot {
	t.Helper()
	s, ok := img.Snapshot(name)
	if !ok {
		t.Fatalf("there is no snapshot %q", name)
	}
	return s
}

func snapshotOfFirst(id events.SnapshotID) events.Event {
	return events.SnapshotsCreated{Name: fmt.Sprint("s", uint64(id)), First: id, Images: []events.ImageID{1}}
}

// withBase returns an image of 16 blocks whose first 8 hold data, as in its snapshot s1.
func withBase(t *testing.T) (*journal, *Store, *Image) {
	j := newJournal(nil)
	j.claim(1)
	j.batch(events.ImageCreated{Image: 1, Name: "a", Size: 16 * BlockSize, ObjectSize: 4 * BlockSize}, fillBlocks(1, 0, 8, 1), snapshotOfFirst(1))
	r := create1(t, vfs.OS(), sitetest.MemoryFolder(t))
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	return j, r, imageNamed(t, r, "a")
}

func TestChangedIsExact(t *testing.T) {
	resize := func(bytes uint64) events.Event { return events.ImageResized{Image: 1, Size: bytes} }
	back := events.SnapshotRolledBack{Image: 1, Snapshot: 1}
	for name, c := range map[string]struct {
		events []events.Event
		since  string
		want   []uint64
	}{
		"nothing":           {[]events.Event{snapshotOfFirst(2)}, "s1", nil},
		"two bytes":         {[]events.Event{events.Written{Image: 1, Offset: 4*BlockSize - 1, Data: []byte("ab")}}, "s1", []uint64{3, 4}},
		"zeroes":            {[]events.Event{events.Zeroed{Image: 1, Offset: 7 * BlockSize, Length: 2 * BlockSize}}, "s1", []uint64{7, 8}},
		"discard":           {[]events.Event{events.Discarded{Image: 1, Offset: 6*BlockSize - 1, Length: 8 * BlockSize}}, "s1", []uint64{5, 6, 7}},
		"shrink and regrow": {[]events.Event{resize(5*BlockSize + 512), snapshotOfFirst(2), resize(32 * BlockSize)}, "s1", []uint64{5, 6, 7}},
		"behind the end":    {[]events.Event{resize(32 * BlockSize), fillBlocks(1, 30, 1, 2)}, "s1", []uint64{30}},
		"rollback to it":    {[]events.Event{fillBlocks(1, 0, 9, 2), back}, "s1", nil},
		"rollback past it":  {[]events.Event{fillBlocks(1, 7, 2, 2), snapshotOfFirst(2), back, fillBlocks(1, 1, 1, 3)}, "s2", []uint64{1, 7, 8}},
		"a snapshot between is removed": {[]events.Event{
			fillBlocks(1, 2, 1, 2), snapshotOfFirst(2), fillBlocks(1, 9, 2, 3), events.SnapshotRemoved{Image: 1, Snapshot: 2},
		}, "s1", []uint64{2, 9, 10}},
		"an older snapshot is removed": {[]events.Event{
			fillBlocks(1, 2, 1, 2), snapshotOfFirst(2), fillBlocks(1, 9, 1, 3), events.SnapshotRemoved{Image: 1, Snapshot: 1},
		}, "s2", []uint64{9}},
	} {
		t.Run(name, func(t *testing.T) {
			j, r, img := withBase(t)
			mustApply(t, r, j.batch(c.events...))
			for _, when := range []string{"before", "after"} {
				if got := changedBlocks(t, img, snapshotNamed(t, img, c.since)); !slices.Equal(got, c.want) {
					t.Errorf("%s compaction: blocks %v, not %v", when, got, c.want)
				}
				compactAll(t, r)
			}
		})
	}
}

func TestFlattenChangesNoBlock(t *testing.T) {
	j, r := withSnapshots(t)
	mustApply(t, r, j.batch(events.SnapshotsCreated{Name: "t", First: 3, Images: []events.ImageID{2}},
		fillBlocks(2, 5, 1, 7), events.ImageFlattened{Image: 2}))
	compactAll(t, r)
	img := imageNamed(t, r, "c")
	if got := changedBlocks(t, img, snapshotNamed(t, img, "t")); !slices.Equal(got, []uint64{5}) {
		t.Errorf("blocks %v", got)
	}
}

func TestWithoutACommonLayerAllDataHasChanged(t *testing.T) {
	j, r, img := withBase(t)
	mustApply(t, r, j.batch(events.ImageCreated{Image: 2, Name: "b", Size: img.Size(), ObjectSize: img.ObjectSize()}, fillBlocks(2, 12, 1, 1)))
	if got := changedBlocks(t, imageNamed(t, r, "b"), snapshotNamed(t, img, "s1")); !slices.Equal(got, []uint64{0, 1, 2, 3, 4, 5, 6, 7, 12}) {
		t.Errorf("blocks %v", got)
	}
}

func TestChangedIsRefused(t *testing.T) {
	j, r, img := withBase(t)
	mustApply(t, r, j.batch(snapshotOfFirst(2)))
	s1, s2 := snapshotNamed(t, img, "s1"), snapshotNamed(t, img, "s2")
	mustApply(t, r, j.batch(events.SnapshotRemoved{Image: 1, Snapshot: 1}))
	for _, of := range []comparer{img, s2} {
		if _, err := of.Changed(s1, 0, 1, 1); !errors.Is(err, ErrNotFound) {
			t.Errorf("since a snapshot that was removed: %v", err)
		}
		if _, err := of.Changed(s2, 1, of.Size(), 1); !errors.Is(err, ErrRange) {
			t.Errorf("beyond the end: %v", err)
		}
	}
	mustApply(t, r, j.batch(events.FeatureChanged{Image: 1, Feature: events.FeatureLocal, Enabled: true}))
	if _, err := img.Changed(s2, 0, 1, 1); err == nil || len(img.Bases()) != 0 {
		t.Errorf("a local image: %v, %d snapshots to compare with", err, len(img.Bases()))
	}
}

// checkChanges demands that what is not said to have changed is the same, and, unless something is staged,
// that no block has changed which is a hole in both.
func checkChanges(t *testing.T, of comparer, data []byte, allocated []bool, since *Snapshot, then *modelSnapshot, staged bool) {
	t.Helper()
	rebuilt := make([]byte, blockEnd(of.Size()))
	copy(rebuilt, then.data)
	for _, b := range changedBlocks(t, of, since) {
		copy(rebuilt[b*BlockSize:][:BlockSize], data[b*BlockSize:])
		if !staged && !allocated[b] && (b >= uint64(len(then.allocated)) || !then.allocated[b]) {
			t.Fatalf("block %d has changed since %q, and is a hole in both", b, then.name)
		}
	}
	if want := data[:of.Size()]; !bytes.Equal(rebuilt[:of.Size()], want) {
		t.Fatalf("byte %d differs from %q and is not said to", firstDifference(rebuilt[:of.Size()], want), then.name)
	}
}

func (m *model) checkChanges(t *testing.T, r *Store, staged bool) {
	t.Helper()
	for id, now := range m.images {
		img, _ := r.Image(id)
		for _, then := range now.snapshots {
			since := snapshotNamed(t, img, then.name)
			checkChanges(t, img, m.shownFor(id).data, m.shownFor(id).allocated, since, then, staged)
			for _, other := range now.snapshots {
				checkChanges(t, snapshotNamed(t, img, other.name), other.data, other.allocated, since, then, false)
			}
		}
	}
}

// TestChangedMissesNothing compares every image and snapshot of random histories with every snapshot of the
// same image, between steps of compaction and with changes staged.
func TestChangedMissesNothing(t *testing.T) {
	tier.Medium(t)
	for seed := range uint64(12) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 23))
			j, r := newJournal(rng.IntN), create1(t, vfs.OS(), sitetest.MemoryFolder(t))
			for range 60 {
				j.random(6)
				mustApply(t, r, j.messages[len(j.messages)-1])
				compactSome(t, r, rng)
				j.now.checkChanges(t, r, false)
				if len(j.now.images) > 0 && rng.IntN(3) == 0 {
					m := j.batch(j.io(), j.io())
					r.Stage(m)
					j.now.checkChanges(t, r, true)
					mustApply(t, r, m)
				}
			}
		})
	}
}

// TestAHundredNights backs up as docs/reference/backups.md says, while writes go on and layers merge: each night reads
// what the day wrote, and leaves as many layers as the first, each with a file.
func TestAHundredNights(t *testing.T) {
	j, r, img := withBase(t)
	r.compactor.step.objects = 1
	mustCheckpoint(t, r)
	layers := len(r.Layers())
	for night := 1; night <= 100; night++ {
		last := events.SnapshotID(night)
		mustApply(t, r, j.batch(fillBlocks(1, night%16, 1, byte(night)), snapshotOfFirst(last+1)))
		mustApply(t, r, j.batch(fillBlocks(1, (night+1)%16, 1, 0xff)))
		bases := img.Bases()
		if got := changedBlocks(t, bases[1], bases[0]); !slices.Equal(got, []uint64{uint64(night % 16)}) {
			t.Fatalf("night %d reads blocks %v", night, got)
		}
		mustApply(t, r, j.batch(events.SnapshotRemoved{Image: 1, Snapshot: last}))
		var reading sync.WaitGroup
		reading.Go(func() {
			for range 20 {
				if got := changedBlocks(t, img, bases[1]); !slices.Equal(got, []uint64{uint64((night + 1) % 16)}) {
					t.Errorf("while night %d is merged, blocks %v have changed", night, got)
				}
			}
		})
		compactAll(t, r)
		reading.Wait()
		if _, n := diskUsed(t, r); len(r.Layers()) != layers || n != layers {
			t.Fatalf("after night %d: %d layers in %d files, not %d", night, len(r.Layers()), n, layers)
		}
	}
	j.now.check(t, r)
}

// BenchmarkChanged asks about 4 GiB of which nothing was touched, beside the same of Extents.
func BenchmarkChanged(b *testing.B) {
	const size = 4 << 30
	j, r := newJournal(nil), create1(b, vfs.OS(), sitetest.MemoryFolder(b))
	j.claim(1)
	builder := events.NewBatchBuilder(nil)
	builder.Append(events.Entry{Before: []events.Position{0}, Event: events.ImageCreated{Image: 1, Name: "a", Size: size, ObjectSize: ObjectSizeDefault}})
	builder.Append(events.Entry{Before: []events.Position{j.mark.Position + 1}, Event: snapshotOfFirst(1)})
	j.seal(builder)
	if err := replay(r, j.messages); err != nil {
		b.Fatal(err)
	}
	img, _ := r.Image(1)
	b.Run("changed", func(b *testing.B) {
		for since := img.Bases()[0]; b.Loop(); {
			if _, err := img.Changed(since, 0, size, ExtentsMax); err != nil {
				b.Fatal(err)
			}
		}
	})
	b.Run("extents", func(b *testing.B) {
		for b.Loop() {
			if _, err := img.Extents(0, size); err != nil {
				b.Fatal(err)
			}
		}
	})
}
