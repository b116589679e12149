package store

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

func TestCopyThatCannotBeOpenedIsNotReplaced(t *testing.T) {
	t.Parallel()
	for _, errno := range []error{syscall.EACCES, syscall.EIO, syscall.EMFILE, syscall.ENOMEM} {
		dir, old, fresh := twoCopies(t)
		takesPlace(t, dir, "")
		fsys := vfs.NewFaulty(vfs.OS(), func(op vfs.Op) error {
			if op.Kind == vfs.OpReadDir && op.Name == filepath.Join(dir, layersFolder) {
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
	r := create1(t, vfs.OS(), memDir(t))
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	mustCheckpoint(t, r)
	layer := layerPath(r.dir, 1)
	if err := errors.Join(r.Close(), os.Rename(layer, layer+straySuffix)); err != nil {
		t.Fatal(err)
	}
	_, err := Open(vfs.NewFaulty(vfs.OS(), vfs.FailNth(vfs.OpRename, 1, syscall.EIO)), r.dir)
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
	fresh := create1(t, vfs.OS(), Beside(dir))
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
