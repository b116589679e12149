package store

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
)

// filesOf returns the names of all files in a folder and below.
func filesOf(t *testing.T, dir string) []string {
	t.Helper()
	var files []string
	err := filepath.WalkDir(dir, func(name string, d os.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			files = append(files, name)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// A copy without its metadata is not a new one: no call deletes any of it, and it works again once they are back.
func TestLostMetadata(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "r")
	r := create1(t, vfs.OS(), dir)
	if err := replay(r, twoImages().messages); err != nil {
		t.Fatal(err)
	}
	mustCheckpoint(t, r)
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	meta, moved := filepath.Join(dir, metaName), filepath.Join(t.TempDir(), "aside")
	if err := os.Rename(meta, moved); err != nil {
		t.Fatal(err)
	}
	before := filesOf(t, dir)
	for what, f := range map[string]func() error{
		"open":   func() error { _, err := Open(vfs.OS(), dir); return err },
		"create": func() error { _, err := Create(vfs.OS(), dir, testIdentity()); return err },
	} {
		if err := f(); !errors.Is(err, ErrLost) || fault.CodeOf(err) != fault.Corrupt || errors.Is(err, ErrNotFound) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if after := filesOf(t, dir); !slices.Equal(before, after) {
		t.Errorf("files before: %q, after: %q", before, after)
	}
	if err := os.Rename(moved, meta); err != nil {
		t.Fatal(err)
	}
	r = reopen(t, vfs.OS(), dir)
	if _, ok := r.Lookup("a"); !ok {
		t.Error("the image is gone")
	}
	if err := errors.Join(r.Close(), Destroy(vfs.OS(), dir)); err != nil {
		t.Error(err)
	}
}

// Power is lost at every step of the making and the removal of a copy, between which it gets
// an image: it is there whole, or it is not, and can be made. It never seems to be lost.
func TestPowerCutInCreationAndRemoval(t *testing.T) {
	t.Parallel()
	for seed := range seeded.Each(t, tier.Rounds(uint64(10))) {
		rng := rand.New(rand.NewPCG(seed, 7))
		root := sitetest.MemoryFolder(t)
		dir := filepath.Join(root, "replicas", "r")
		type image struct{ dir, at string }
		var images []image
		var crash *vfstest.Crash
		crash = vfstest.NewCrash(vfs.OS(), func(op vfstest.Op) {
			to := sitetest.MemoryFolder(t)
			if err := crash.Image(root, to, rng); err != nil {
				t.Fatal(err)
			}
			images = append(images, image{filepath.Join(to, "replicas", "r"), fmt.Sprintf("%s %s", op.Kind, filepath.Base(op.Name))})
		})
		r := inTurn(create1(t, crash, dir))
		if err := replay(r, twoImages().messages); err != nil {
			t.Fatal(err)
		}
		mustCheckpoint(t, r)
		if err := errors.Join(r.Close(), Destroy(crash, dir)); err != nil {
			t.Fatal(err)
		}
		for _, i := range images {
			r, err := Open(vfs.OS(), i.dir)
			if errors.Is(err, ErrNotFound) {
				r, err = Create(vfs.OS(), i.dir, testIdentity())
			}
			if err != nil {
				t.Errorf("seed %d, %s: %v", seed, i.at, err)
				continue
			}
			if err := r.Close(); err != nil {
				t.Error(err)
			}
		}
	}
}

func TestCopyThatCannotBeOpenedIsNotReplaced(t *testing.T) {
	t.Parallel()
	for _, errno := range []error{syscall.EACCES, syscall.EIO, syscall.EMFILE, syscall.ENOMEM} {
		dir, old, fresh := twoCopies(t)
		takesPlace(t, dir, "")
		fsys := vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
			if op.Kind == vfstest.OpReadDir && op.Name == filepath.Join(dir, layersFolder) {
				return errno
			}
			return nil
		})
		if done, err := Replace(fsys, dir); done || !errors.Is(err, errno) || !markIn(t, dir).Same(old) {
			t.Fatalf("%v: replaced %t, %v", errno, done, err)
		}
		if done, err := Replace(vfs.OS(), dir); !done || err != nil || !markIn(t, dir).Same(fresh) {
			t.Fatalf("after %v: replaced %t, %v", errno, done, err)
		}
	}
}

// Reads of /proc/self/mem fail with EIO at its start, where nothing is mapped.
func TestMetadataThatCannotBeReadAreNotDamaged(t *testing.T) {
	t.Parallel()
	if err := checkPages("/proc/self/mem"); !errors.Is(err, syscall.EIO) {
		t.Errorf("a read error in the first pages is left to bbolt, which calls it damage: %v", err)
	}
	dir, _, _ := twoCopies(t)
	meta := filepath.Join(dir, metaName)
	if err := errors.Join(os.Remove(meta), os.Symlink("/proc/self/mem", meta)); err != nil {
		t.Fatal(err)
	}
	_, opened := Open(vfs.OS(), dir)
	_, _, peeked := Peek(vfs.OS(), dir)
	for _, err := range []error{opened, peeked} {
		if !errors.Is(err, syscall.EIO) || fault.CodeOf(err) == fault.Corrupt {
			t.Errorf("%s: %v", fault.CodeOf(err), err)
		}
	}
}

func TestStrayThatCannotBeTakenBackIsNotMissing(t *testing.T) {
	t.Parallel()
	j := newJournal(nil)
	j.claim(1)
	j.batch(events.ImageCreated{Image: 1, Name: "a", Size: 4 * BlockSize, ObjectSize: 4 * BlockSize}, fillBlocks(1, 0, 3, 1))
	r := create1(t, vfs.OS(), sitetest.MemoryFolder(t))
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	mustCheckpoint(t, r)
	layer := layerPath(r.dir, 1)
	if err := errors.Join(r.Close(), os.Rename(layer, layer+straySuffix)); err != nil {
		t.Fatal(err)
	}
	_, err := Open(vfstest.NewFaulty(vfs.OS(), vfstest.FailNth(vfstest.OpRename, 1, syscall.EIO)), r.dir)
	if !errors.Is(err, syscall.EIO) || strings.Contains(err.Error(), "missing") {
		t.Errorf("%s: %v", fault.CodeOf(err), err)
	}
}

// failsToClose makes the copy in dir report an error when it is closed, as NFS does for a write that has failed.
type failsToClose struct {
	vfs.FS
	dir string
}

type failingCloser struct{ io.Closer }

func (c failingCloser) Close() error { return errors.Join(c.Closer.Close(), syscall.EIO) }

func (f failsToClose) Lock(name string) (io.Closer, error) {
	lock, err := f.FS.Lock(name)
	if err == nil && filepath.Dir(name) == f.dir {
		lock = failingCloser{lock}
	}
	return lock, err
}

func TestTrashThatCannotBeSavedIsNotErased(t *testing.T) {
	t.Parallel()
	r := keeping(t)
	j, dir := oneRemoved(t, r), r.dir
	mustCheckpoint(t, r)
	fresh := create1(t, vfs.OS(), StagingDir(dir))
	if err := replay(fresh, j.messages); err != nil {
		t.Fatal(err)
	}
	mustCheckpoint(t, fresh)
	if err := errors.Join(r.Close(), fresh.Close()); err != nil {
		t.Fatal(err)
	}
	takesPlace(t, dir, "")
	if done, err := Replace(failsToClose{vfs.OS(), dir}, dir); done || !errors.Is(err, syscall.EIO) {
		t.Errorf("replaced %t, %v", done, err)
	}
	if _, err := Replace(vfs.OS(), dir); err != nil {
		t.Fatal(err)
	}
	folders, err := RefusedFolders(vfs.OS(), dir)
	if err != nil || len(folders) != 1 {
		t.Fatalf("the removed image is kept in %v: %v", folders, err)
	}
	j.now.checkTrash(t, reopen(t, vfs.OS(), folders[0]))
}
