package store

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
)

// TestOlderMetadata opens a copy with the metadata that it had before it got new layers, as a
// restored backup leaves them, and goes on with that: nothing of the newer layers is deleted
// or written to, and with the newer metadata they are back.
func TestOlderMetadata(t *testing.T) {
	t.Parallel()
	j := newJournal(nil)
	j.claim(1)
	j.batch(events.ImageCreated{Image: 1, Name: "a", Size: 20 * BlockSize, ObjectSize: 4 * BlockSize}, fillBlocks(1, 0, 3, 1))
	r := create1(t, sevenBlocks(), sitetest.MemoryFolder(t))
	meta := filepath.Join(r.dir, metaName)
	restart := func(restored []byte) (former []byte) {
		t.Helper()
		mustCheckpoint(t, r)
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
		former, err := os.ReadFile(meta)
		if err == nil && restored != nil {
			err = os.WriteFile(meta, restored, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
		r = reopen(t, sevenBlocks(), r.dir)
		return former
	}
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	older := restart(nil)
	one := []events.ImageID{1}
	mustApply(t, r, j.batch(fillBlocks(1, 17, 2, 2))) // in another file of the first layer
	mustApply(t, r, j.batch(events.SnapshotsCreated{Name: "s", First: 1, Images: one}, fillBlocks(1, 1, 16, 3)))
	mustApply(t, r, j.batch(events.SnapshotsCreated{Name: "empty", First: 2, Images: one}))

	newer := restart(older)
	wantStrays := func(want int) {
		t.Helper()
		if got := r.Strays(); len(got) != want {
			t.Errorf("%q are aside, not %d files", got, want)
		}
	}
	wantStrays(6)
	restart(newer)
	j.now.check(t, r)
	wantStrays(0)
	for _, want := range []int{6, 12} { // the second time there are strays already
		restart(older)
		wantStrays(want)
		if err := replay(r, j.messages); err != nil {
			t.Fatal(err)
		}
		j.now.check(t, r)
		restart(nil)
		j.now.check(t, r)
		wantStrays(want)
	}
}

// TestLeftovers opens a copy after a crash with layers that no checkpoint knew, and after one
// in the removal of those that a checkpoint forgot: nothing is left of either.
func TestLeftovers(t *testing.T) {
	t.Parallel()
	j := newJournal(nil)
	j.claim(1)
	j.batch(events.ImageCreated{Image: 1, Name: "a", Size: 20 * BlockSize, ObjectSize: 4 * BlockSize}, fillBlocks(1, 0, 3, 1))
	r := create1(t, sevenBlocks(), sitetest.MemoryFolder(t))
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	mustCheckpoint(t, r)
	mustApply(t, r, j.batch(fillBlocks(1, 17, 2, 2), events.SnapshotsCreated{Name: "s", First: 1, Images: []events.ImageID{1}}, fillBlocks(1, 1, 16, 3)))
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	r = reopen(t, sevenBlocks(), r.dir)
	if _, files := diskUsed(t, r); files != 1 || len(r.Strays()) != 0 {
		t.Errorf("%d files are left, %q aside", files, r.Strays())
	}
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	j.now.check(t, r)
	mustCheckpoint(t, r)
	mustApply(t, r, j.batch(events.SnapshotRemoved{Image: 1, Snapshot: 1}, events.ImageRemoved{Image: 1}))
	mustCheckpoint(t, r)
	left, err := vfs.OS().Create(layerPath(r.dir, 2))
	if err != nil {
		t.Fatal(err)
	}
	if err := left.Close(); err != nil {
		t.Fatal(err)
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	r = reopen(t, sevenBlocks(), r.dir)
	if _, files := diskUsed(t, r); files != 0 || len(r.Strays()) != 0 {
		t.Errorf("%d files are left, %q aside", files, r.Strays())
	}
}

// dyingFS ends a checkpoint right after the nth sync of a folder, as a kill would.
type dyingFS struct {
	vfs.FS
	left int
}

func (f *dyingFS) SyncDir(dir string) error {
	err := f.FS.SyncDir(dir)
	if f.left--; f.left == 0 {
		return errors.New("killed")
	}
	return err
}

// TestKilledInACheckpointWithNewLayers stops it right before its commit, and right after. Either way the store opens
// without strays or leftover markers.
func TestKilledInACheckpointWithNewLayers(t *testing.T) {
	t.Parallel()
	for syncs, wantFiles := range []int{0, 1} {
		j := newJournal(nil)
		j.claim(1)
		j.batch(events.ImageCreated{Image: 1, Name: "a", Size: 20 * BlockSize, ObjectSize: 4 * BlockSize}, fillBlocks(1, 0, 3, 1))
		fsys := &dyingFS{FS: vfs.OS()}
		r := create1(t, fsys, sitetest.MemoryFolder(t))
		if err := replay(r, j.messages); err != nil {
			t.Fatal(err)
		}
		fsys.left = syncs + 1
		if _, err := r.Checkpoint(t.Context()); err == nil {
			t.Fatalf("the checkpoint has no sync number %d", syncs+1)
		}
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
		r = reopen(t, vfs.OS(), r.dir)
		if _, files := diskUsed(t, r); files != wantFiles || len(r.Strays()) != 0 {
			t.Fatalf("after sync %d: %d files are left, %q aside", syncs+1, files, r.Strays())
		}
	}
}
