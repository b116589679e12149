package vfs_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
)

func TestLargeHasNoFileUntilItIsWritten(t *testing.T) {
	fsys := vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error { return fmt.Errorf("%s of %s", op.Kind, op.Name) })
	f := vfs.NewLarge(fsys, filepath.Join(t.TempDir(), "f"))
	f.StartWriteback(0, vfs.PageSize)
	linked, err := f.Linked()
	if err := errors.Join(err, f.PunchHole(0, vfs.PageSize), f.AwaitWriteback(0, vfs.PageSize), f.Sync(), f.Link("g")); err != nil || linked {
		t.Fatalf("linked %v: %v", linked, err)
	}
	if n, err := f.ReadAt(make([]byte, 1), 0); n != 0 || !errors.Is(err, io.EOF) {
		t.Errorf("read %d bytes: %v", n, err)
	}
	if _, err := f.WriteAt([]byte{1}, 0); err == nil || f.Exists() || fsys.Count(vfstest.OpCreate) != 1 {
		t.Errorf("a write whose file cannot be created: %v, with the files %q", err, f.Names())
	}
}

// TestLargeFiles demands that a file is one for as long as it can be, goes on as it is when
// it grows over what there can be, and lies in no other files than its layout says.
func TestLargeFiles(t *testing.T) {
	dir := t.TempDir()
	name, fsys := filepath.Join(dir, "f"), vfstest.NewLimited(vfs.OS(), 4*vfs.PageSize)
	f := vfs.NewLarge(fsys, name)
	write := func(page int64) {
		t.Helper()
		if _, err := f.WriteAt(bytes.Repeat([]byte{byte(page)}, vfs.PageSize), page*vfs.PageSize); err != nil {
			t.Fatal(err)
		}
	}
	write(3)
	if f.Layout() != (vfs.Layout{}) {
		t.Fatalf("a file that fits in one has the layout %+v", f.Layout())
	}
	write(9)
	want := []string{"f", "f.1", "f.2"}
	names, err := fsys.ReadDir(dir)
	if err != nil || !slices.Equal(names, want) || f.Layout() != (vfs.Layout{4 * vfs.PageSize, 3}) || len(f.Names()) != 3 {
		t.Fatalf("files %v, layout %+v, %v", names, f.Layout(), err)
	}
	if err := errors.Join(f.Close(), fsys.Remove(name+".1")); err != nil {
		t.Fatal(err)
	}
	if _, err := vfs.OpenLarge(fsys, name, vfs.Layout{4 * vfs.PageSize, 3}); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("opened without one of its files: %v", err)
	}
}

// TestLargerThanAll asks for more than the most files hold.
func TestLargerThanAll(t *testing.T) {
	dir := t.TempDir()
	fsys := vfstest.NewLimited(vfs.OS(), vfs.PageSize)
	if err := vfs.CheckLarge(fsys, dir, vfs.LargeFilesMax*vfs.PageSize); err != nil {
		t.Error(err)
	}
	if err := vfs.CheckLarge(fsys, dir, vfs.LargeFilesMax*vfs.PageSize+1); !errors.Is(err, vfs.ErrTooLarge) {
		t.Errorf("got %v", err)
	}
	f := vfs.NewLarge(fsys, filepath.Join(dir, "f"))
	if _, err := f.WriteAt([]byte("x"), vfs.LargeFilesMax*vfs.PageSize); !errors.Is(err, vfs.ErrTooLarge) {
		t.Errorf("got %v", err)
	}
	if names, err := fsys.ReadDir(dir); err != nil || len(names) > 2 {
		t.Errorf("%d files, %v", len(names), err)
	}
	if err := f.Close(); err != nil {
		t.Error(err)
	}
}

// An image whose file is permanently too large is quarantined. A limit that was lowered must not lead to that.
func TestLoweredFileSizeLimitIsAFullDisk(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ written, limit int64 }{
		"below the file's size": {3 * vfs.SpanMin, vfs.SpanMin},
		"below a part's size":   {5 * vfs.SpanMin, vfs.SpanMin},
		"below all use":         {0, vfs.PageSize},
	} {
		fsys := vfstest.NewLimited(vfs.OS(), 4*vfs.SpanMin)
		file := filepath.Join(t.TempDir(), "1.img")
		f := vfs.NewLarge(fsys, file)
		if _, err := f.WriteAt([]byte{1}, c.written); err != nil {
			t.Fatal(err)
		}
		layout := f.Layout()
		if err := f.Close(); err != nil {
			t.Fatal(err)
		}
		f, err := vfs.OpenLarge(vfstest.NewLimited(vfs.OS(), c.limit), file, layout)
		if err != nil {
			t.Fatal(err)
		}
		f.SetSizeLimit(uint64(c.limit))
		if _, err := f.WriteAt([]byte{1}, 2*vfs.SpanMin); !errors.Is(err, syscall.ENOSPC) || errors.Is(err, vfs.ErrTooLarge) || f.Layout() != layout {
			t.Errorf("%s: %v, in %+v", name, err, f.Layout())
		}
		if err := f.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestDirectReadsEqualCachedOnes(t *testing.T) {
	for name, fsys := range map[string]vfs.FS{"os": vfs.OS(), "bounded": vfs.NewBounded(vfs.OS(), 1), "divided": vfstest.NewLimited(vfs.OS(), 2*vfs.PageSize)} {
		f := vfs.NewLarge(fsys, filepath.Join(t.TempDir(), "f"))
		data := bytes.Repeat([]byte("unsynced"), 5*vfs.PageSize/8+3)
		if _, err := f.WriteAt(data, 0); err != nil {
			t.Fatal(err)
		}
		for _, r := range []struct{ skip, off, length int }{{0, vfs.PageSize, 3 * vfs.PageSize}, {1, 0, vfs.PageSize}, {0, 7, 100}} {
			p := vfs.DirectBuffer(4 * vfs.PageSize)[r.skip:][:r.length]
			if _, err := f.ReadDirect(p, int64(r.off)); err != nil || !bytes.Equal(p, data[r.off:][:r.length]) {
				t.Errorf("%s: %+v has other bytes, or: %v", name, r, err)
			}
		}
		p := vfs.DirectBuffer(2 * vfs.PageSize)
		if n, err := f.ReadDirect(p, 4*vfs.PageSize); n != len(data)-4*vfs.PageSize || !errors.Is(err, io.EOF) {
			t.Errorf("%s: over the end: %d bytes, %v", name, n, err)
		}
		if err := f.Close(); err != nil {
			t.Fatal(err)
		}
		if _, err := f.ReadDirect(p, 0); !errors.Is(err, fs.ErrClosed) {
			t.Errorf("%s: closed: %v", name, err)
		}
	}
}

func TestScatteredWrites(t *testing.T) {
	for name, fsys := range map[string]vfs.FS{
		"the system's":      vfs.OS(),
		"few open":          vfs.NewBounded(vfs.OS(), 1),
		"divided meanwhile": vfstest.NewLimited(vfs.OS(), 256<<10),
	} {
		for _, count := range []int{1, vfs.SubmitMin, vfs.QueueWrites, 3 * vfs.QueueWrites} {
			f := vfs.NewLarge(fsys, filepath.Join(t.TempDir(), "f"))
			writes, want := vfs.Scattered(rand.New(rand.NewPCG(uint64(count), 1)), count)
			if err := f.WriteScattered(writes); err != nil {
				t.Fatalf("%s, %d writes: %v", name, count, err)
			}
			for _, w := range writes {
				got := bytes.Join(w.Pieces, nil)
				clear(got)
				if _, err := f.ReadAt(got, w.Off); err != nil || !bytes.Equal(got, want[w.Off:][:len(got)]) {
					t.Fatalf("%s, %d writes: %d bytes at %d differ: %v", name, count, len(got), w.Off, err)
				}
			}
			if err := f.Close(); err != nil {
				t.Fatal(err)
			}
		}
	}
}
