package store

import (
	"bytes"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

func sourceImage(st *Store, id events.SnapshotID) events.SourceImage {
	s := st.catalogue.snapshots[id]
	return events.SourceImage{Name: "new", Metadata: map[string]string{"k": "v"}, ImageUUID: st.Identity().ImageUUID(s.image.id), SnapshotUUID: s.UUID()}
}

func wholeImage(t *testing.T, img *Image) []byte {
	t.Helper()
	p := make([]byte, img.Size())
	if _, err := img.ReadAt(p, 0); err != nil {
		t.Fatal(err)
	}
	return p
}

// The snapshot is one of a clone that has shrunk and grown, so its chain has layers of two images, and a short overlap.
func TestCloneSnapshotSharesAndOutlastsItsSource(t *testing.T) {
	s := newSpecimen(t)
	s.write(snapshotOfFirst(1), events.SnapshotProtected{Image: 1, Snapshot: 1}, events.ImageCloned{Image: 2, Name: "c", Parent: 1, Snapshot: 1})
	s.write(events.ImageResized{Image: 2, Size: 6 * BlockSize}, events.ImageResized{Image: 2, Size: 40 * BlockSize})
	s.write(fillBlocks(2, 20, 3, 2), events.Discarded{Image: 2, Offset: BlockSize, Length: BlockSize})
	s.write(events.SnapshotsCreated{Name: "s2", First: 2, Images: []events.ImageID{2}})
	want, dir, from := wholeImage(t, s.image(2)), newDir(t), sourceImage(s.r, 2)
	s.write(fillBlocks(2, 0, 30, 3))
	s.must(s.r.CloneSnapshot(t.Context(), dir, cloneIdentity(), from, 1))

	clone := reopen(t, vfs.OS(), dir)
	compactAll(t, clone)
	img := imageNamed(t, clone, "new")
	if len(clone.Images()) != 1 || len(img.Snapshots()) != 0 || img.Metadata()["k"] != "v" || clone.Applied().Position != s.r.Applied().Position {
		t.Errorf("the clone is at %v, and has %+v with the metadata %v", clone.Applied(), clone.Images(), img.Metadata())
	}
	for _, l := range clone.layers.byID {
		if l.used > 0 && !l.shared() {
			t.Errorf("layer %d has %d blocks of its own", l.id, l.used)
		}
	}

	s.write(events.SnapshotRemoved{Image: 2, Snapshot: 2})
	compactAll(t, s.r)
	s.write(events.ImageRemoved{Image: 2}, events.SnapshotUnprotected{Image: 1, Snapshot: 1}, events.SnapshotRemoved{Image: 1, Snapshot: 1}, fillBlocks(1, 0, 8, 4))
	compactAll(t, s.r)
	if !bytes.Equal(wholeImage(t, img), want) {
		t.Error("the clone has changed with its source")
	}
	s.write(events.ImageRemoved{Image: 1})
	compactAll(t, s.r)
	if compactAll(t, clone); len(clone.Layers()) != 1 || !bytes.Equal(wholeImage(t, img), want) {
		t.Errorf("without its source, the clone has other content, or its %d layers are not merged", len(clone.Layers()))
	}

	dir = newDir(t)
	err := s.r.CloneSnapshot(t.Context(), dir, cloneIdentity(), from, 1)
	if left, _ := vfs.OS().Exists(ForkDir(dir)); fault.CodeOf(err) != fault.NotFound || left {
		t.Errorf("the clone of a removed snapshot: %v; its fork is left: %v", err, left)
	}
}

func TestCloneSnapshotSharesChecksums(t *testing.T) {
	s, dir := newSpecimen(t), newDir(t)
	s.mix()
	s.write(snapshotOfFirst(1))
	s.must(s.r.CloneSnapshot(t.Context(), dir, cloneIdentity(), sourceImage(s.r, 1), 1))
	clone := &specimen{owner: &owner{t: t, j: s.j, r: reopen(t, vfs.OS(), dir)}}
	clone.wantStates(1, "gBug")
}

func TestCloneSnapshotExtendsTheStateOfItsSource(t *testing.T) {
	s := newSpecimen(t)
	s.write(snapshotOfFirst(1))
	_, err := s.r.checkpoint()
	s.must(err)
	s.must(s.r.CloneSnapshot(t.Context(), newDir(t), cloneIdentity(), sourceImage(s.r, 1), 1))
	s.must(s.r.Close())
	if !reopen(t, vfs.OS(), s.r.files.dir).restorePoints.used {
		t.Error("the source does not record that it shares files")
	}
}
