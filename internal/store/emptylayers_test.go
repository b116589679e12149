package store

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"go.etcd.io/bbolt"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
)

func wantFiles(t *testing.T, r *Store, want ...string) {
	t.Helper()
	if got, err := vfs.OS().ReadDir(filepath.Join(r.dir, layersFolder)); err != nil || !slices.Equal(got, want) {
		t.Errorf("the layers have the files %q, not %q: %v", got, want, err)
	}
}

// withIdleImages returns a specimen with some more images that nothing writes to, and some marks.
func withIdleImages(t *testing.T, images, marks int) *specimen {
	s := newSpecimen(t)
	for i := range images {
		s.write(events.ImageCreated{Image: events.ImageID(2 + i), Name: fmt.Sprint("idle", i), Size: 8 * BlockSize, ObjectSize: 4 * BlockSize})
	}
	for i := range marks {
		s.log(events.RestorePointSet{Name: fmt.Sprint("m", i)})
	}
	mustCheckpoint(t, s.r)
	return s
}

// onlyFirstLayer fails every operation on a file of another layer.
func onlyFirstLayer(op vfstest.Op) error {
	if fileNumber(filepath.Base(op.Name)) > 1 {
		return fmt.Errorf("%s of %s", op.Kind, op.Name)
	}
	return nil
}

func TestOnlyWrittenLayersHaveFiles(t *testing.T) {
	s := withIdleImages(t, 9, 8)
	s.fail = onlyFirstLayer
	s.write(events.Discarded{Image: 1, Length: 2 * BlockSize}, events.Discarded{Image: 2, Offset: 100, Length: BlockSize})
	s.log(events.ImageResized{Image: 3, Size: BlockSize + 100}, snapshotOfFirst(1), events.SnapshotRolledBack{Image: 1, Snapshot: 1})
	mustCheckpoint(t, s.r)
	s.restart(nil)
	s.j.now.check(t, s.r)
	if checked := scrubAll(t, s.r, CheckOptions{}, nil); checked.Bytes != 8*BlockSize {
		t.Errorf("a scrub has read %d bytes", checked.Bytes)
	}
	wantFiles(t, s.r, "1.img", "1.sum")
	s.fail = nil
	clone := s.cloned(s.r)
	clone.j.now.check(t, clone.r)
	wantFiles(t, clone.r, fmt.Sprint(clone.r.layers.byID[1].number, layerSuffix), fmt.Sprint(clone.r.layers.byID[1].number, checksumSuffix))

	s.write(fillBlocks(2, 0, 1, 2))
	mustCheckpoint(t, s.r)
	wantFiles(t, s.r, "1.img", "1.sum", "82.img", "82.sum")
}

func TestFirstSyncSkipsEmptyLayers(t *testing.T) {
	s := withIdleImages(t, 9, 8)
	s.write(events.Discarded{Image: 1, Length: BlockSize}) // an object without a file
	start := startOf(t, s.r)
	var listed []LayerID
	for _, l := range start.WithoutEmpty(start.Layers) {
		listed = append(listed, l.ID)
	}
	if want := []LayerID{1, 81}; !slices.Equal(listed, want) {
		t.Errorf("layers %v are to be copied, not %v", listed, want)
	}
	follower := create1(t, vfs.OS(), newDir(t))
	s.must(follower.BeginSync(start))
	wantFiles(t, follower)
}

func TestEmptyLayersAreMergedTogether(t *testing.T) {
	const marks = 4
	s := withIdleImages(t, 2*emptyMergesMax/marks-1, marks)
	s.fail = onlyFirstLayer
	s.log(events.RestorePointsDropped{Points: slices.Sorted(maps.Keys(s.j.now.points))})
	commits := func() (id int) {
		s.must(s.r.meta.view(func(tx *bbolt.Tx) error { id = tx.ID(); return nil }))
		return id
	}
	before := commits()
	s.checkNothingLeaks()
	if n := commits() - before; n > 2*marks {
		t.Errorf("%d merges have taken %d checkpoints", 2*emptyMergesMax, n)
	}
}

// A snapshot's layer may take entries after a merge, so the metadata must know that the snapshot is gone.
func TestEmptyMergeWaitsForTheCheckpointOfItsRemoval(t *testing.T) {
	s := newSpecimen(t)
	s.write(events.ImageCreated{Image: 2, Name: "b", Size: BlockSize, ObjectSize: BlockSize}, fillBlocks(2, 0, 1, 2))
	s.write(events.SnapshotsCreated{Name: "s", First: 1, Images: []events.ImageID{1, 2}}, events.SnapshotRemoved{Image: 1, Snapshot: 1})
	s.fail = func(op vfstest.Op) error { // while the compactor takes its checkpoint
		if op.Kind == vfstest.OpSyncDir && len(s.image(2).snapshots) > 0 {
			s.r.core.applying.Lock()
			defer s.r.core.applying.Unlock()
			s.r.catalogue.removeSnapshot(s.image(2).snapshots[0])
		}
		return nil
	}
	_, err := s.r.Compactor().Compact(t.Context())
	s.must(err)
	if first, second := s.image(1).active.parent, s.image(2).active.parent; first != nil || second == nil {
		t.Errorf("merged: the first image %v, the second %v", first == nil, second == nil)
	}
}

func TestLostFileIsDamageIfItsLayerHasData(t *testing.T) {
	s := newSpecimen(t)
	s.write(snapshotOfFirst(1), fillBlocks(1, 0, 1, 2))
	mustCheckpoint(t, s.r)
	s.must(s.r.Close())
	s.must(errors.Join(os.Remove(layerPath(s.r.dir, 2)), os.Remove(checksumPath(s.r.dir, 2))))
	for range 2 {
		if _, err := Open(vfs.OS(), s.r.dir); fault.CodeOf(err) != fault.Corrupt {
			t.Errorf("open without a layer's files: %v", err)
		}
		wantFiles(t, s.r, "1.img", "1.sum")
	}
	folder := filepath.Join(s.r.dir, layersFolder)
	s.must(os.RemoveAll(folder))
	if _, err := Open(vfs.OS(), s.r.dir); fault.CodeOf(err) != fault.Corrupt {
		t.Errorf("open without any: %v", err)
	}
	if _, err := os.Stat(folder); err == nil {
		t.Error("the folder was created again")
	}
}

func TestFileThatIsLostWhileClosedIsNotCreatedAgain(t *testing.T) {
	o := newOwner(t, rand.New(rand.NewPCG(1, 2)), create1(t, vfs.NewBounded(vfs.OS(), 1), newDir(t)), newModel())
	s := &specimen{owner: o}
	s.write(events.ImageCreated{Image: 1, Name: "a", Size: 8 * BlockSize, ObjectSize: 4 * BlockSize}, fillBlocks(1, 0, 1, 1))
	mustCheckpoint(t, s.r) // only the checksums are open now
	s.must(os.Remove(layerPath(s.r.dir, 1)))
	if _, err := s.image(1).ReadAt(make([]byte, 1), 0); err == nil {
		t.Error("a lost block was read")
	}
	if err := s.r.Apply(s.j.batch(fillBlocks(1, 1, 1, 2)), 1); err == nil {
		t.Error("a lost file was written to")
	}
	wantFiles(t, s.r, "1.sum")
}

func TestCopyWithoutDataNeedsNoFolder(t *testing.T) {
	s := newSpecimen(t)
	s.write(events.Discarded{Image: 1, Length: 8 * BlockSize})
	mustCheckpoint(t, s.r)
	s.restart(func() { s.must(os.RemoveAll(filepath.Join(s.r.dir, layersFolder))) })
	s.write(partOf(1))
	s.j.now.check(t, s.r)
}

func TestFirstWriteThatCannotCreateItsFilesIsReplayed(t *testing.T) {
	for _, cause := range []error{syscall.ENOSPC, syscall.EDQUOT, syscall.EMFILE, syscall.EIO} {
		for _, name := range []string{"2.img" + freshSuffix, "2.img", "2.sum" + freshSuffix, "2.sum"} {
			s := newSpecimen(t)
			s.write(snapshotOfFirst(1))
			mustCheckpoint(t, s.r)
			s.fail = failing(vfstest.OpCreate, name, cause)
			if err := s.r.Apply(s.j.batch(fillBlocks(1, 0, 2, 2), partOf(3)), 1); !errors.Is(err, cause) {
				t.Fatalf("%v for %s: %v", cause, name, err)
			}
			s.fail = nil
			s.restart(nil)
			s.recover()
			mustCheckpoint(t, s.r)
			s.wantStates(1, "gggggggg")
			wantFiles(t, s.r, "1.img", "1.sum", "2.img", "2.sum")
			s.must(s.r.CheckIntact())
		}
	}
}

// cutAtEachStep runs work on the specimen's store, and calls check for several states that a power cut could leave before
// each operation on a file, and after the last.
func (s *specimen) cutAtEachStep(work, check func()) {
	s.must(s.r.Close())
	c := &crasher{t: s.t, rng: s.rng, dir: s.r.dir}
	cut := func(op vfstest.Op) {
		for i := 0; c.r != nil && i < 4; i++ {
			c.take(string(op.Kind))
		}
	}
	c.crash = vfstest.NewCrash(vfs.OS(), cut)
	s.r = inTurn(reopen(s.t, c.crash, c.dir))
	c.r = s.r
	work()
	cut(vfstest.Op{})
	c.r = nil
	for _, img := range c.images {
		s.r = reopen(s.t, vfs.OS(), img.dir)
		s.recover()
		check()
		s.must(s.r.Close())
	}
}

func TestPowerCutInAFirstWrite(t *testing.T) {
	s := newSpecimen(t)
	s.write(snapshotOfFirst(1))
	mustCheckpoint(t, s.r)
	s.cutAtEachStep(func() {
		s.write(fillBlocks(1, 0, 2, 2), partOf(3))
		mustCheckpoint(t, s.r)
	}, func() {
		s.wantStates(1, "gggggggg")
		mustCheckpoint(t, s.r)
		wantFiles(t, s.r, "1.img", "1.sum", "2.img", "2.sum")
	})
}

// afterPowerCuts demands the states of the first image's blocks in several copies that a power cut could leave now.
func (s *specimen) afterPowerCuts(crash *vfstest.Crash, states string) {
	s.t.Helper()
	from := s.r.dir
	for range 12 {
		dir := newDir(s.t)
		s.must(crash.Image(from, dir, s.rng))
		s.r = reopen(s.t, vfs.OS(), dir)
		s.recover()
		s.wantStates(1, states)
	}
}

// The mark of a bad block is a layer's first write here, and must survive like any other.
func TestInheritedBlockStaysBadThroughAPowerCut(t *testing.T) {
	s := newSpecimen(t)
	s.write(snapshotOfFirst(1), events.SnapshotRemoved{Image: 1, Snapshot: 1})
	mustCheckpoint(t, s.r)
	s.alter(1, 1)
	s.must(s.r.Close())
	crash := vfstest.NewCrash(vfs.OS(), nil)
	s.r = reopen(t, crash, s.r.dir)
	s.write(partOf(1))
	s.afterPowerCuts(crash, "gBgg")
}

// A file of a killed process may have no durable name yet, and no marker any more.
func TestAdoptedFileSurvivesAPowerCut(t *testing.T) {
	s := newSpecimen(t)
	s.write(snapshotOfFirst(1))
	mustCheckpoint(t, s.r)
	s.must(s.r.Close())
	crash, from := vfstest.NewCrash(vfs.OS(), nil), s.r.dir
	s.r = reopen(t, crash, from)
	s.write(fillBlocks(1, 0, 2, 2))
	s.restart(func() {
		s.must(errors.Join(crash.Remove(layerPath(from, 2)+freshSuffix), crash.Remove(checksumPath(from, 2)+freshSuffix)))
	})
	s.recover()
	mustCheckpoint(t, s.r)
	s.afterPowerCuts(crash, "gggggggg")
}

// exchangeMetadata restarts the store after a checkpoint, with restored as its metadata unless that is nil.
func (s *specimen) exchangeMetadata(restored []byte) (former []byte) {
	s.t.Helper()
	meta := filepath.Join(s.r.dir, metaName)
	mustCheckpoint(s.t, s.r)
	s.restart(func() {
		var err error
		if former, err = os.ReadFile(meta); err == nil && restored != nil {
			err = os.WriteFile(meta, restored, 0o600)
		}
		s.must(err)
	})
	return former
}

func TestOlderMetadataKeepTheFilesOfALayerThatWasEmpty(t *testing.T) {
	s := newSpecimen(t)
	withoutLayer := s.exchangeMetadata(nil)
	s.write(snapshotOfFirst(1))
	withEmptyLayer := s.exchangeMetadata(nil)
	s.write(fillBlocks(1, 0, 2, 2))
	newest := s.exchangeMetadata(withEmptyLayer)
	wantFiles(t, s.r, "1.img", "1.sum", "2.img", "2.sum")
	s.exchangeMetadata(withoutLayer)
	wantFiles(t, s.r, "1.img", "1.sum", "2.img.stray", "2.sum.stray")
	s.exchangeMetadata(withEmptyLayer)
	wantFiles(t, s.r, "1.img", "1.sum", "2.img", "2.sum")
	s.exchangeMetadata(newest)
	s.wantStates(1, "gggggggg")
}

// A layer that was written to only beyond the largest file has an empty first part.
func TestOlderMetadataKeepAnEmptyFirstPart(t *testing.T) {
	s := &specimen{owner: newOwner(t, rand.New(rand.NewPCG(1, 2)), create1(t, sevenBlocks(), newDir(t)), newModel())}
	s.write(events.ImageCreated{Image: 1, Name: "a", Size: 12 * BlockSize, ObjectSize: 4 * BlockSize})
	older := s.exchangeMetadata(nil)
	s.write(fillBlocks(1, 10, 1, 1))
	newer := s.exchangeMetadata(older)
	s.exchangeMetadata(nil)
	wantFiles(t, s.r, "1.img", "1.img.1.stray", "1.sum")
	s.exchangeMetadata(newer)
	s.j.now.check(t, s.r)
}

func TestEmptyFilesOfAnEarlierReleaseAreRemoved(t *testing.T) {
	s := withIdleImages(t, 2, 2)
	for _, l := range s.r.layers.byID {
		if l.used == 0 {
			s.must(os.WriteFile(layerPath(s.r.dir, l.number), nil, 0o600))
		}
	}
	downgrade(t, s.r, recordVersion)
	s.restart(nil)
	s.r.FinishRecovery()
	s.j.now.check(t, s.r)
	wantFiles(t, s.r, "1.img", "1.sum")
}
