package store

import (
	"bytes"
	"errors"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
)

// sevenBlocks is a filesystem whose files hold no more than that.
func sevenBlocks() vfs.FS { return vfstest.NewLimited(vfs.OS(), 7*BlockSize) }

// TestLargerThanFiles has layers that no file can hold: written to at the end, after a
// snapshot, in a clone, after a resize, copied by a first sync, merged, and opened again.
func TestLargerThanFiles(t *testing.T) {
	j := newJournal(nil)
	j.claim(1)
	one := []events.ImageID{1}
	j.batch(events.ImageCreated{Image: 1, Name: "a", Size: 20 * BlockSize, ObjectSize: 4 * BlockSize}, fillBlocks(1, 19, 1, 1))
	j.batch(events.SnapshotsCreated{Name: "s", First: 1, Images: one}, events.SnapshotProtected{Image: 1, Snapshot: 1})
	j.batch(fillBlocks(1, 5, 9, 2), events.ImageCloned{Image: 2, Name: "c", Parent: 1, Snapshot: 1}, fillBlocks(2, 18, 2, 3))
	j.batch(events.ImageResized{Image: 1, Size: 50 * BlockSize}, fillBlocks(1, 47, 3, 4), events.Zeroed{Image: 1, Offset: 25 * BlockSize, Length: 10 * BlockSize})
	j.batch(events.ImageResized{Image: 1, Size: 30 * BlockSize}, events.Discarded{Image: 1, Length: 30 * BlockSize}, fillBlocks(1, 13, 2, 5))
	r := create1(t, sevenBlocks(), sitetest.MemoryFolder(t))
	for _, m := range j.messages {
		mustApply(t, r, m)
		mustCheckpoint(t, r)
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
		r = reopen(t, sevenBlocks(), r.dir)
	}
	j.now.check(t, r)

	follower := create1(t, sevenBlocks(), sitetest.MemoryFolder(t))
	copyAll(t, r, follower)
	j.now.check(t, follower)

	mustApply(t, r, j.batch(events.ImageRemoved{Image: 2}, events.SnapshotUnprotected{Image: 1, Snapshot: 1}, events.SnapshotRemoved{Image: 1, Snapshot: 1}))
	compactAll(t, r)
	j.now.check(t, r)
	if used, _ := diskUsed(t, r); used != 2*BlockSize {
		t.Errorf("%d bytes are left of two blocks", used)
	}
}

// copyAll makes a follower by a first sync of a source that stands still.
func copyAll(t *testing.T, source, follower *Store) {
	t.Helper()
	start, err := source.SyncStart()
	if err == nil {
		err = follower.BeginSync(start)
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, l := range start.Layers {
		objects, err := source.Reader().LayerObjects(l.ID)
		if err != nil {
			t.Fatal(err)
		}
		for index := range objects {
			c, err := source.Reader().CopyObject(l.ID, index, nil)
			if err == nil {
				err = follower.InstallObject(l.ID, index, c)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := follower.EndSync(start.Mark.Position, start.Mark.Position); err != nil {
		t.Fatal(err)
	}
}

// TestFormerLayer opens what a program wrote that knew one file for each layer: it stays one,
// with the same record, and grows into others only when it has to.
func TestFormerLayer(t *testing.T) {
	j := newJournal(nil)
	j.claim(1)
	j.batch(events.ImageCreated{Image: 1, Name: "a", Size: 30 * BlockSize, ObjectSize: 4 * BlockSize}, fillBlocks(1, 3, 4, 1))
	r := create1(t, vfs.OS(), sitetest.MemoryFolder(t))
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	mustCheckpoint(t, r)
	former := appendLayer(nil, layerRecord{LayerRecord: r.catalogue.layerRecords()[0], number: 1})
	for _, write := range []events.Event{fillBlocks(1, 0, 7, 2), fillBlocks(1, 6, 20, 3)} {
		l := r.layers.byID[1]
		if got := appendLayer(nil, layerRecord{l.record(), l.number, l.layouts}); !bytes.Equal(got, former) {
			t.Fatalf("a layer in one file has the record %x, formerly %x", got, former)
		}
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
		r = reopen(t, sevenBlocks(), r.dir)
		mustApply(t, r, j.batch(write))
		mustCheckpoint(t, r)
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	r = reopen(t, sevenBlocks(), r.dir)
	j.now.check(t, r)
	if _, files := diskUsed(t, r); files != 4 {
		t.Errorf("26 blocks lie in %d files", files)
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	if err := vfs.OS().Remove(layerPath(r.dir, 1) + ".2"); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(sevenBlocks(), r.dir); fault.CodeOf(err) != fault.Corrupt {
		t.Errorf("open without one of the files: %v", err)
	}
}

// TestLargerThanAllFiles asks for images that no number of files can hold: they are refused
// before anything is logged or copied, with the limit named.
func TestLargerThanAllFiles(t *testing.T) {
	const tooMany = 4097 * BlockSize
	fsys := vfstest.NewLimited(vfs.OS(), BlockSize)
	j := newJournal(nil)
	j.claim(1)
	j.batch(events.ImageCreated{Image: 1, Name: "a", Size: tooMany - 1, ObjectSize: BlockSize})
	r := create1(t, fsys, sitetest.MemoryFolder(t))
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	for _, intent := range []events.Event{
		events.ImageCreated{Image: 2, Name: "b", Size: tooMany, ObjectSize: BlockSize},
		events.ImageResized{Image: 1, Size: tooMany},
	} {
		if _, err := r.Check(intent); !errors.Is(err, vfs.ErrTooLarge) || fault.CodeOf(err) != fault.NoSpace {
			t.Errorf("%T: %v", intent, err)
		}
	}
	if _, err := r.Check(events.ImageResized{Image: 1, Size: 4096 * BlockSize}); err != nil {
		t.Error(err)
	}
	wantFiles(t, r) // asking leaves none
}

// TestFirstSyncOfTooLargeAnImage copies three images to a filesystem that cannot hold one of them. That one is
// quarantined, nothing is copied for it alone, and the others follow.
func TestFirstSyncOfTooLargeAnImage(t *testing.T) {
	const tooMany = 4097 * BlockSize
	fsys := vfstest.NewLimited(vfs.OS(), BlockSize)
	j := newJournal(nil)
	j.claim(1)
	j.batch(events.ImageCreated{Image: 1, Name: "a", Size: 8 * BlockSize, ObjectSize: 4 * BlockSize}, fillBlocks(1, 0, 3, 1))
	j.batch(events.SnapshotsCreated{Name: "s", First: 1, Images: []events.ImageID{1}}, events.SnapshotProtected{Image: 1, Snapshot: 1})
	j.batch(events.ImageCloned{Image: 2, Name: "c", Parent: 1, Snapshot: 1}, events.ImageCreated{Image: 3, Name: "b", Size: 8 * BlockSize, ObjectSize: 4 * BlockSize})
	j.batch(events.ImageResized{Image: 1, Size: tooMany}, fillBlocks(1, 4000, 90, 2), fillBlocks(2, 5, 1, 3), fillBlocks(3, 6, 2, 4))
	source := create1(t, vfs.OS(), sitetest.MemoryFolder(t))
	if err := replay(source, j.messages); err != nil {
		t.Fatal(err)
	}
	follower := create1(t, fsys, sitetest.MemoryFolder(t))
	copyAll(t, source, follower)
	for range 2 {
		mustApply(t, follower, j.batch(fillBlocks(1, 7, 2, 5), fillBlocks(2, 6, 1, 6), fillBlocks(3, 0, 5, 7)))
		mustCheckpoint(t, follower)
		if quarantined := follower.QuarantinedImages(); len(quarantined) != 1 || quarantined[0].Name != "a" || !quarantined[0].Absent {
			t.Errorf("quarantined: %+v", quarantined)
		}
		if follower.NeedsLayer(2) || !follower.NeedsLayer(1) { // the layer of what was written to "a" since the snapshot, and what the clone shows
			t.Error("it wants what nobody can see, or not what somebody can")
		}
		for _, id := range []events.ImageID{2, 3} {
			img, ok := follower.Image(id)
			if !ok {
				t.Fatalf("image %d is gone", id)
			}
			if err := j.now.images[id].contentDiffers(img); err != nil {
				t.Error(err)
			}
		}
		if err := follower.Close(); err != nil {
			t.Fatal(err)
		}
		follower = reopen(t, fsys, follower.dir)
	}
}
