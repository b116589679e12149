package store

import (
	"slices"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
)

// TestObjectsOfALargeClone lists what was changed in a clone of 32 TiB and in its parent. Every
// object of the clone has a version, and only those few cost anything.
func TestObjectsOfALargeClone(t *testing.T) {
	t.Parallel()
	const last = 8<<20 - 1 // object
	j := newJournal(nil)
	j.claim(1)
	r := create1(t, vfs.OS(), t.TempDir())
	mustApply(t, r, j.messages[0])
	do := func(e events.Event, before ...events.Position) {
		t.Helper()
		b := events.NewBatchBuilder(nil)
		b.Append(events.Entry{Before: before, Event: e})
		mustApply(t, r, j.seal(b))
	}
	write := func(image events.ImageID, object uint64) {
		t.Helper()
		img, _ := r.Image(image)
		do(events.Written{Image: image, Offset: object * ObjectSizeDefault, Data: []byte("x")}, img.ObjectVersion(object))
	}
	fact := func(e events.Event) {
		t.Helper()
		before, err := r.Check(e)
		if err != nil {
			t.Fatal(err)
		}
		do(e, before...)
	}
	fact(events.ImageCreated{Image: 1, Name: "a", Size: 32 << 40, ObjectSize: ObjectSizeDefault})
	write(1, 700)
	write(1, last)
	fact(events.SnapshotsCreated{Name: "s", First: 1, Images: []events.ImageID{1}})
	fact(events.SnapshotProtected{Image: 1, Snapshot: 1})
	fact(events.ImageCloned{Image: 2, Name: "c", Parent: 1, Snapshot: 1})
	write(2, 70_000)
	write(1, 3)
	for v, want := range map[View][]uint64{
		{Image: 1}:              {3, 700, last},
		{Image: 1, Snapshot: 1}: {700, last},
		{Image: 2}:              {700, 70_000, last},
	} {
		var got []uint64
		for from := uint64(0); ; {
			index, ok, err := r.Reader().NextObject(v, from)
			if err != nil {
				t.Fatal(err)
			}
			if !ok {
				break
			}
			got, from = append(got, index), index+1
		}
		if !slices.Equal(got, want) {
			t.Errorf("%v: %d, not %d", v, got, want)
		}
	}
	if img, _ := r.Image(2); img.ObjectVersion(5) == 0 {
		t.Error("an object of the clone that nobody wrote has no version")
	}
}
