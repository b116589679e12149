package store

import (
	"bytes"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// checkTrash demands that just the images which were removed are kept, with what they held then.
func (m *model) checkTrash(t testing.TB, r *Store) {
	t.Helper()
	kept := map[events.ImageID]bool{}
	for _, one := range slices.Backward(r.Trash().Images()) {
		if kept[one.Image.ID] {
			continue // it was restored, and removed again
		}
		kept[one.Image.ID] = true
		want := m.trash[one.Image.ID]
		if want == nil {
			t.Fatalf("image %d is kept and was not removed", one.Image.ID)
		}
		got := make([]byte, one.Content.Size())
		if _, err := one.Content.ReadAt(got, 0); err != nil {
			t.Fatal(err)
		}
		if one.Image.Name != want.names[0] || one.Image.Size != want.size || !bytes.Equal(got, want.data[:want.size]) {
			t.Fatalf("image %d, which was removed, holds something else", one.Image.ID)
		}
	}
	for id := range m.trash {
		if !kept[id] {
			t.Fatalf("image %d was removed and is not kept", id)
		}
	}
}

// keeping returns a store in a folder of its own that keeps what is removed.
func keeping(t *testing.T) *Store {
	t.Helper()
	r := create1(t, vfs.OS(), filepath.Join(sitetest.MemoryFolder(t), "r"))
	if err := r.Trash().SetRetention(time.Hour); err != nil {
		t.Fatal(err)
	}
	return r
}

// Whatever else happens to a directory, to its clones and to its layers, an image that was removed keeps
// its content; and once all are given up nothing is left of them.
func TestTrashKeepsContent(t *testing.T) {
	removed := 0
	for seed := range tier.Rounds(uint64(30)) {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 17))
			j, r := newJournal(rng.IntN), keeping(t)
			for range 80 {
				j.random(6)
				mustApply(t, r, j.messages[len(j.messages)-1])
				if rng.IntN(3) == 0 {
					compactSome(t, r, rng)
				}
				if rng.IntN(20) == 0 {
					dir := r.dir
					if err := r.Close(); err != nil {
						t.Fatal(err)
					}
					r = reopen(t, vfs.OS(), dir)
					if err := replay(r, j.messages); err != nil {
						t.Fatal(err)
					}
					r.FinishRecovery()
				}
			}
			j.now.check(t, r)
			j.now.checkTrash(t, r)
			removed += len(j.now.trash)
			if err := r.Trash().Drop(func(*Trashed) bool { return true }); err != nil {
				t.Fatal(err)
			}
			j.now.check(t, r)
			if live := r.catalogue.live(); r.Trash().Any() || len(live) != len(r.layers.byID) {
				t.Errorf("%d layers are there, %d are of use", len(r.layers.byID), len(live))
			}
		})
	}
	if removed == 0 {
		t.Error("no image was removed: nothing was tried")
	}
}

// oneRemoved applies a history to a store at the end of which disk1 is gone and disk2 is there.
func oneRemoved(t *testing.T, r *Store) *journal {
	t.Helper()
	j := newJournal(rand.New(rand.NewPCG(1, 1)).IntN)
	j.claim(1)
	j.batch(
		events.ImageCreated{Image: 1, Name: "disk1", Size: 64 << 10, ObjectSize: 16 << 10},
		events.ImageCreated{Image: 2, Name: "disk2", Size: 64 << 10, ObjectSize: 16 << 10},
		events.Written{Image: 1, Offset: 4096, Data: bytes.Repeat([]byte{7}, 8192)},
	)
	j.batch(events.ImageRemoved{Image: 1})
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	return j
}

// The trash is local to this copy: a first sync transfers only the directory's images.
func TestTrashIsNotCopied(t *testing.T) {
	r := keeping(t)
	oneRemoved(t, r)
	if all := r.Trash().Images(); len(all) != 1 || all[0].UsedBytes != 8192 {
		t.Fatalf("it keeps %+v", all)
	}
	start, err := r.SyncStart()
	if err != nil {
		t.Fatal(err)
	}
	if len(start.Layers) != 1 || len(start.Images) != 1 {
		t.Errorf("%d layers and %d images are copied", len(start.Layers), len(start.Images))
	}
}

// An owner gets the space of what it removes back; what was kept before stays.
func TestOwnerKeepsNothingMore(t *testing.T) {
	r := keeping(t)
	j := oneRemoved(t, r)
	if err := r.Trash().StopRetaining(); err != nil {
		t.Fatal(err)
	}
	mustApply(t, r, j.batch(events.ImageRemoved{Image: 2}))
	mustCheckpoint(t, r)
	dir := r.dir
	_ = r.Close()
	if all := reopen(t, vfs.OS(), dir).Trash().Images(); len(all) != 1 || all[0].Image.Name != "disk1" {
		t.Errorf("it keeps %+v", all)
	}
}

// A replaced copy leaves its trash, including the images that the new copy never received: they were removed while the
// old one was disconnected.
func TestTrashOutlastsItsCopy(t *testing.T) {
	r := keeping(t)
	j := oneRemoved(t, r)
	dir := r.dir
	mustCheckpoint(t, r)
	fresh := create1(t, vfs.OS(), StagingDir(dir))
	j.batch(events.ImageRemoved{Image: 2})
	j.batch(events.ImageCreated{Image: 3, Name: "disk3", Size: 4096, ObjectSize: 4096})
	if err := replay(fresh, j.messages); err != nil {
		t.Fatal(err)
	}
	mustCheckpoint(t, fresh)
	_, _ = r.Close(), fresh.Close()
	takesPlace(t, dir, "")
	if done, err := Replace(vfs.OS(), dir); !done || err != nil {
		t.Fatal(done, err)
	}
	now := reopen(t, vfs.OS(), dir)
	j.now.check(t, now)
	if now.Trash().Retention() != time.Hour || now.Trash().Any() {
		t.Errorf("the new copy keeps %v for %v", now.Trash().Images(), now.Trash().Retention())
	}
	folders, err := RefusedFolders(vfs.OS(), dir)
	if err != nil || len(folders) != 1 {
		t.Fatalf("beside it: %v, %v", folders, err)
	}
	old := reopen(t, vfs.OS(), folders[0])
	var names []string
	for _, one := range old.Trash().Images() {
		names = append(names, one.Image.Name)
	}
	if !slices.Equal(names, []string{"disk1", "disk2"}) || len(old.Images()) > 0 || len(old.layers.byID) != 2 {
		t.Errorf("%v are kept in %d layers, with %d images", names, len(old.layers.byID), len(old.Images()))
	}
	j.now.checkTrash(t, old)
}

// Layers of an image that is kept are merged, in either direction, like those of others.
func TestTrashIsCompacted(t *testing.T) {
	for _, later := range []int{4096, 32768} { // less or more than there was
		r := keeping(t)
		j := newJournal(rand.New(rand.NewPCG(1, 1)).IntN)
		j.claim(1)
		j.batch(
			events.ImageCreated{Image: 1, Name: "disk1", Size: 64 << 10, ObjectSize: 16 << 10},
			events.Written{Image: 1, Offset: 4096, Data: bytes.Repeat([]byte{7}, 16384)},
		)
		j.batch(events.SnapshotsCreated{Name: "s", First: 1, Images: []events.ImageID{1}})
		j.batch(events.Written{Image: 1, Offset: 8192, Data: bytes.Repeat([]byte{8}, later)})
		j.batch(events.SnapshotRemoved{Image: 1, Snapshot: 1})
		j.batch(events.ImageRemoved{Image: 1})
		if err := replay(r, j.messages); err != nil {
			t.Fatal(err)
		}
		for more := true; more; {
			var err error
			if more, err = r.Compactor().Compact(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if len(r.layers.byID) != 1 {
			t.Errorf("it is kept in %d layers", len(r.layers.byID))
		}
		if used := r.Trash().Images()[0].UsedBytes; used != uint64(4096+max(12288, later)) {
			t.Errorf("%d bytes are said to go with it", used)
		}
		j.now.checkTrash(t, r)
		mustCheckpoint(t, r)
		dir := r.dir
		_ = r.Close()
		j.now.checkTrash(t, reopen(t, vfs.OS(), dir))
	}
}
