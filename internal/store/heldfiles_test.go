package store

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

// cloneIdentity is testIdentity for another directory, as every clone is.
func cloneIdentity() Identity {
	id := testIdentity()
	id.Directory = events.DirectoryID(fmt.Sprintf("%016x", time.Now().UnixNano()))
	return id
}

// newHeldSpecimen is newSpecimen on the file system of a node, which keeps some files open, with a second image.
func newHeldSpecimen(t *testing.T, openFiles int) *specimen {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "r")
	s := &specimen{owner: newOwner(t, rand.New(rand.NewPCG(1, 2)), create1(t, vfs.NewBounded(vfs.OS(), openFiles), dir), newModel())}
	for id, name := range []string{"a", "b"} {
		image := events.ImageID(id + 1)
		s.write(events.ImageCreated{Image: image, Name: name, Size: 32 * BlockSize, ObjectSize: 16 * BlockSize}, fillBlocks(image, 0, 8, byte(image)))
	}
	mustCheckpoint(t, s.r)
	return s
}

func (s *specimen) path(name string) string { return filepath.Join(s.r.dir, name) }

// exchange gives each of two files the other's name.
func (s *specimen) exchange(a, b string) {
	s.t.Helper()
	s.must(errors.Join(os.Rename(a, a+"~"), os.Rename(b, a), os.Rename(a+"~", b)))
}

func (s *specimen) exchangeLayers() {
	s.exchange(s.path("layers/1.img"), s.path("layers/2.img"))
	s.exchange(s.path("layers/1.sum"), s.path("layers/2.sum"))
}

func TestLostFilesAreRestored(t *testing.T) {
	remove := func(name string) func(*specimen, string) {
		return func(s *specimen, _ string) { s.must(os.RemoveAll(s.path(name))) }
	}
	const all = "meta.db layers/1.img layers/1.sum layers/2.img layers/2.sum lock"
	for name, c := range map[string]struct {
		harm   func(s *specimen, backup string)
		lost   string
		strays int
	}{
		"data":      {remove("layers/1.img"), "layers/1.img", 0},
		"checksums": {remove("layers/1.sum"), "layers/1.sum", 0},
		"metadata":  {remove(metaName), metaName, 0},
		"lock":      {remove(lockName), lockName, 0},
		"copy":      {remove(""), all, 0},
		"exchanged": {func(s *specimen, _ string) { s.exchangeLayers() }, "layers/1.img layers/1.sum layers/2.img layers/2.sum", 4},
		"older": {func(s *specimen, backup string) {
			s.must(errors.Join(os.RemoveAll(s.r.dir), os.Rename(backup, s.r.dir)))
		}, all, 5},
	} {
		for _, atClose := range []bool{false, true} {
			t.Run(name, func(t *testing.T) {
				s, backup := newHeldSpecimen(t, 100), filepath.Join(t.TempDir(), "backup")
				s.must(os.CopyFS(backup, os.DirFS(s.r.dir)))
				s.write(fillBlocks(1, 4, 6, 3))
				c.harm(s, backup)
				if lost := s.r.HeldFiles().Lost(); strings.Join(lost.Names, " ") != c.lost || lost.Vital == (c.lost == lockName) {
					t.Fatalf("lost are %+v", lost)
				}
				mustCheckpoint(t, s.r)
				if !atClose {
					_, err := s.r.HeldFiles().Restore()
					if lost := s.r.HeldFiles().Lost(); err != nil || len(lost.Names) > 0 || len(s.r.Strays()) != c.strays {
						t.Fatalf("lost are %+v, strays %q: %v", lost, s.r.Strays(), err)
					}
					if _, err := Open(vfs.OS(), s.r.dir); !errors.Is(err, vfs.ErrLocked) {
						t.Fatalf("a second opening: %v", err)
					}
					s.write(fillBlocks(1, 9, 1, 4))
					mustCheckpoint(t, s.r)
				}
				s.restart(nil)
				s.wantStates(1, "gggggggggg-")
				s.wantStates(2, "gggggggg-")
			})
		}
	}
}

// The checkpoint comes before the node has noticed the deletion, and has the name of a new file to sync.
func TestCheckpointOutlastsADeletedFolder(t *testing.T) {
	s := newHeldSpecimen(t, 100)
	s.write(events.ImageCreated{Image: 3, Name: "c", Size: 32 * BlockSize, ObjectSize: 16 * BlockSize}, fillBlocks(3, 0, 2, 3))
	s.must(os.RemoveAll(s.r.dir))
	mustCheckpoint(t, s.r)
	s.restart(nil)
	s.wantStates(3, "gg-")
}

// fixedDisk has the same spare bytes, whatever is written.
type fixedDisk struct {
	smallDisk
	spare uint64
}

func (d *fixedDisk) SpareBackground() uint64 { return d.spare }

func TestLostFilesWaitForSpace(t *testing.T) {
	s := newHeldSpecimen(t, 100)
	s.r.Compactor().KeepWithin(&fixedDisk{spare: 7 * BlockSize})
	s.must(os.Remove(s.path("layers/1.img")))
	if _, err := s.r.HeldFiles().Restore(); fault.CodeOf(err) != fault.NoSpace {
		t.Fatal(err)
	}
	s.wantStates(1, "gggggggg-")
	s.r.Compactor().KeepWithin(&fixedDisk{spare: 1 << 20})
	_, err := s.r.HeldFiles().Restore()
	s.must(err)
}

func TestLostFileWithoutADescriptorFailsTheStore(t *testing.T) {
	s := newHeldSpecimen(t, 100)
	s.must(s.r.Close())
	s.r = reopen(t, vfs.NewBounded(vfs.OS(), 1), s.r.dir)
	s.must(os.Remove(s.path("layers/1.img")))
	if _, err := s.r.HeldFiles().Restore(); fault.CodeOf(err) != fault.Corrupt || !s.r.HeldFiles().Failed() {
		t.Errorf("failed: %v, %v", s.r.HeldFiles().Failed(), err)
	}
}

// A checkpoint on top of older metadata would have the newest position, and lack the blocks in between.
func TestOverwrittenMetadataTakeNoCheckpoint(t *testing.T) {
	for name, content := range map[string]func(older []byte) []byte{
		"older":  func(older []byte) []byte { return older },
		"zeroes": func(older []byte) []byte { return make([]byte, len(older)) },
		"empty":  func([]byte) []byte { return nil },
	} {
		t.Run(name, func(t *testing.T) {
			s := newHeldSpecimen(t, 100)
			older, err := os.ReadFile(s.path(metaName))
			s.must(err)
			s.write(fillBlocks(1, 8, 1, 3))
			mustCheckpoint(t, s.r)
			s.must(os.WriteFile(s.path(metaName), content(older), 0o600))
			s.write(fillBlocks(2, 0, 1, 4))
			if _, err := s.r.Checkpoint(t.Context()); fault.CodeOf(err) != fault.Corrupt {
				t.Errorf("the checkpoint: %v", err)
			}
			s.must(s.r.Close())
		})
	}
}

func TestExchangedLayersAreRefused(t *testing.T) {
	s := newHeldSpecimen(t, 100)
	if vfs.SetLabel(s.r.dir, "probe"); vfs.Label(s.r.dir) == "" {
		t.Skip("the file system has no extended attributes")
	}
	st, err := Create(vfs.OS(), filepath.Join(t.TempDir(), "r"), cloneIdentity())
	s.must(err)
	other := newOwner(t, rand.New(rand.NewPCG(1, 2)), st, newModel())
	other.write(events.ImageCreated{Image: 1, Name: "a", Size: 32 * BlockSize, ObjectSize: 16 * BlockSize}, fillBlocks(1, 0, 8, 9))
	mustCheckpoint(t, other.r)
	s.must(other.r.Close())
	for want, exchange := range map[string]func(){
		"1.img was written as 2.img, 2.img was written as 1.img": s.exchangeLayers,
		"1.img was written as 1.img of directory": func() {
			s.exchange(layerPath(s.r.dir, 1), layerPath(other.r.dir, 1))
			s.exchange(checksumPath(s.r.dir, 1), checksumPath(other.r.dir, 1))
		},
	} {
		s.restart(func() {
			exchange()
			if _, err := Open(vfs.OS(), s.r.dir); fault.CodeOf(err) != fault.Corrupt || !strings.Contains(err.Error(), want) {
				t.Fatalf("want %q: %v", want, err)
			}
			exchange()
		})
		s.wantStates(1, "gggggggg-")
	}
}

func TestLostChecksumsAreRememberedUntilReplaced(t *testing.T) {
	s := newSpecimen(t)
	s.restart(func() { s.must(os.Remove(checksumPath(s.r.dir, 1))) })
	for _, want := range [][]string{{"1.sum"}, nil} {
		s.write(fillBlocks(1, 4-4*len(want), 4, 2))
		mustCheckpoint(t, s.r)
		before := s.r.LostChecksums()
		if s.restart(nil); !slices.Equal(before, want) || !slices.Equal(s.r.LostChecksums(), want) {
			t.Errorf("lost are %q, and after a restart %q, not %q", before, s.r.LostChecksums(), want)
		}
	}
}

// cloneAtNode clones a snapshot into another directory of the same node.
func (s *specimen) cloneAtNode(id events.SnapshotID) (*Store, error) {
	dir := filepath.Join(s.t.TempDir(), "r")
	if err := s.r.CloneSnapshot(s.t.Context(), dir, cloneIdentity(), sourceImage(s.r, id), 1); err != nil {
		return nil, err
	}
	return reopen(s.t, s.r.files.FS, dir), nil
}

// A clone that merged its layers in such a file would change its source's data, together with their checksums.
func TestDeletedFileStaysSharedUntilItIsRestored(t *testing.T) {
	s := newHeldSpecimen(t, 100)
	want := wholeImage(t, s.image(1))
	s.write(snapshotOfFirst(1))
	s.write(fillBlocks(1, 2, 1, 9))
	s.write(events.SnapshotsCreated{Name: "s2", First: 2, Images: []events.ImageID{1}})
	clone, err := s.cloneAtNode(2)
	s.must(err)

	s.must(os.RemoveAll(s.r.dir))
	compactAll(t, clone)
	_, err = s.r.HeldFiles().Restore()
	s.must(err)
	s.restart(nil)
	got := make([]byte, len(want))
	if _, err := s.r.catalogue.snapshots[1].ReadAt(got, 0); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the source's first snapshot has changed: %v", err)
	}
	if compactAll(t, clone); len(clone.Layers()) != 1 {
		t.Errorf("the clone keeps %d layers, although it shares none any more", len(clone.Layers()))
	}
}

func TestCloneTakesNoFileThatHasReplacedItsSources(t *testing.T) {
	s := newHeldSpecimen(t, 100)
	s.write(snapshotOfFirst(1))
	s.exchangeLayers()
	if _, err := s.cloneAtNode(1); err == nil {
		t.Fatal("the clone has the files of the other image")
	}
	_, err := s.r.HeldFiles().Restore()
	s.must(err)
	clone, err := s.cloneAtNode(1)
	if s.must(err); !bytes.Equal(wholeImage(t, imageNamed(t, clone, "new")), wholeImage(t, s.image(1))) {
		t.Error("the clone differs from its source")
	}
}

func TestReplacedFileWithoutADescriptorIsNotOpened(t *testing.T) {
	s := newHeldSpecimen(t, 100)
	s.must(s.r.Close())
	s.r = reopen(t, vfs.NewBounded(vfs.OS(), 1), s.r.dir)
	s.exchangeLayers()
	p := make([]byte, BlockSize)
	if _, err := s.image(1).ReadAt(p, 0); err == nil {
		t.Errorf("image 1 has the data of image %d", p[0])
	}
	if _, err := s.r.HeldFiles().Restore(); !errors.Is(err, vfs.ErrGone) || !s.r.HeldFiles().Failed() {
		t.Errorf("failed: %v, %v", s.r.HeldFiles().Failed(), err)
	}
}

// contendedDisk is filled by someone else as soon as anything is written.
type contendedDisk struct{ fixedDisk }

func (d *contendedDisk) Wrote(bytes int) {
	if bytes > 0 {
		d.spare = 0
	}
}

func TestRestoringStopsAtTheReserve(t *testing.T) {
	s := newHeldSpecimen(t, 100)
	s.r.Compactor().KeepWithin(&contendedDisk{fixedDisk{spare: 1 << 20}})
	s.must(os.Remove(s.path("layers/1.img")))
	_, err := s.r.HeldFiles().Restore()
	if left, _ := filepath.Glob(s.path("layers/1.img*")); fault.CodeOf(err) != fault.NoSpace || len(left) > 0 {
		t.Errorf("%q are left: %v", left, err)
	}
	s.wantStates(1, "gggggggg-")
}

// awaitedTurn runs in place of the wait for a turn.
type awaitedTurn func()

func (f awaitedTurn) Lock() { f() }
func (awaitedTurn) Unlock() {}

func TestOnlyTheCopyingOfFilesWaitsForItsTurn(t *testing.T) {
	s, waits := newHeldSpecimen(t, 100), 0
	s.must(os.RemoveAll(s.r.dir))
	for range 2 {
		_, err := s.r.HeldFiles().RestoreInTurn(awaitedTurn(func() {
			waits++
			if files, err := os.ReadDir(s.path(layersFolder)); err != nil || len(files) > 0 {
				t.Errorf("%d files before its turn: %v", len(files), err)
			}
		}))
		s.must(err)
	}
	if waits != 1 {
		t.Errorf("it has waited %d times", waits)
	}
}
