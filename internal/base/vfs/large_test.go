package vfs

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"pgregory.net/rapid"

	"tidemark/internal/harness/sitetest/seeded"
)

// TestLarge compares a file that lies in several with one in memory, over all that is done
// to it, and opens it again by its layout in between. The size of the largest file is no
// whole number of pages, nor of writes.
func TestLarge(t *testing.T) {
	root := t.TempDir()
	seeded.Check(t, func(t *rapid.T) {
		name := filepath.Join(root, "f")
		for i := range 12 {
			_ = os.Remove(partName(name, i))
		}
		fsys := NewLimited(OS(), 3*pageSize+100)
		f := NewLarge(fsys, name)
		defer func() { _ = f.Close() }()
		want := newContent()
		for range 20 {
			off := rapid.Int64Range(0, 20<<10).Draw(t, "off") // often within the first file
			if rapid.Bool().Draw(t, "far") {
				off = rapid.Int64Range(0, 90<<10).Draw(t, "far off")
			}
			length := rapid.Int64Range(1, 20<<10).Draw(t, "length")
			g := change{off: off, length: length}
			var err error
			switch g.kind = rapid.SampledFrom([]OpKind{OpWrite, OpPunchHole, OpZeroRange, OpOpen}).Draw(t, "kind"); g.kind {
			case OpWrite:
				g.data = bytes.Repeat([]byte{byte(1 + off%255)}, int(length))
				if off%2 == 0 {
					var n int
					if n, err = f.WriteAt(g.data, off); n != len(g.data) {
						t.Fatalf("%d of %d bytes, %v", n, length, err)
					}
				} else {
					err = f.WriteVector(slices.Collect(slices.Chunk(g.data, 1+int(off%977))), off)
				}
				f.StartWriteback(off, length)
				err = errors.Join(err, f.AwaitWriteback(off, length))
			case OpPunchHole:
				err = f.PunchHole(off, length)
			case OpZeroRange:
				err = f.ZeroRange(off, length)
			default:
				layout := f.Layout()
				if !layout.Valid() {
					t.Fatalf("%+v", layout)
				}
				if err = f.Close(); err == nil && f.Exists() {
					f, err = OpenLarge(fsys, name, layout)
				}
			}
			if err != nil {
				t.Fatalf("%s of %d bytes at %d: %v", g.kind, length, off, err)
			}
			if g.kind != OpOpen {
				g.apply(want, always)
			}
			for at, page := range want.pages { // what was never written may not be there
				got := make([]byte, pageSize)
				n, err := f.ReadAt(got, at*pageSize)
				if !bytes.Equal(got, page[:]) || n < pageSize && !errors.Is(err, io.EOF) {
					t.Fatalf("page %d differs after %d bytes, %v", at, n, err)
				}
			}
		}
	})
}

func TestLargeHasNoFileUntilItIsWritten(t *testing.T) {
	fsys := NewFaulty(OS(), func(op Op) error { return fmt.Errorf("%s of %s", op.Kind, op.Name) })
	f := NewLarge(fsys, filepath.Join(t.TempDir(), "f"))
	f.StartWriteback(0, pageSize)
	linked, err := f.Linked()
	if err := errors.Join(err, f.PunchHole(0, pageSize), f.AwaitWriteback(0, pageSize), f.Sync(), f.Link("g")); err != nil || linked {
		t.Fatalf("linked %v: %v", linked, err)
	}
	if n, err := f.ReadAt(make([]byte, 1), 0); n != 0 || !errors.Is(err, io.EOF) {
		t.Errorf("read %d bytes: %v", n, err)
	}
	if _, err := f.WriteAt([]byte{1}, 0); err == nil || f.Exists() || fsys.Count(OpCreate) != 1 {
		t.Errorf("a write whose file cannot be created: %v, with the files %q", err, f.Names())
	}
}

// TestLargeFiles demands that a file is one for as long as it can be, goes on as it is when
// it grows over what there can be, and lies in no other files than its layout says.
func TestLargeFiles(t *testing.T) {
	dir := t.TempDir()
	name, fsys := filepath.Join(dir, "f"), NewLimited(OS(), 4*pageSize)
	f := NewLarge(fsys, name)
	write := func(page int64) {
		t.Helper()
		if _, err := f.WriteAt(bytes.Repeat([]byte{byte(page)}, pageSize), page*pageSize); err != nil {
			t.Fatal(err)
		}
	}
	write(3)
	if f.Layout() != (Layout{}) {
		t.Fatalf("a file that fits in one has the layout %+v", f.Layout())
	}
	write(9)
	want := []string{"f", "f.1", "f.2"}
	names, err := fsys.ReadDir(dir)
	if err != nil || !slices.Equal(names, want) || f.Layout() != (Layout{4 * pageSize, 3}) || len(f.Names()) != 3 {
		t.Fatalf("files %v, layout %+v, %v", names, f.Layout(), err)
	}
	if err := errors.Join(f.Close(), fsys.Remove(name+".1")); err != nil {
		t.Fatal(err)
	}
	if _, err := OpenLarge(fsys, name, Layout{4 * pageSize, 3}); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("opened without one of its files: %v", err)
	}
}

// TestLargerThanAll asks for more than the most files hold.
func TestLargerThanAll(t *testing.T) {
	dir := t.TempDir()
	fsys := NewLimited(OS(), pageSize)
	if err := CheckLarge(fsys, dir, largeFilesMax*pageSize); err != nil {
		t.Error(err)
	}
	if err := CheckLarge(fsys, dir, largeFilesMax*pageSize+1); !errors.Is(err, ErrTooLarge) {
		t.Errorf("got %v", err)
	}
	f := NewLarge(fsys, filepath.Join(dir, "f"))
	if _, err := f.WriteAt([]byte("x"), largeFilesMax*pageSize); !errors.Is(err, ErrTooLarge) {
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
		"below the file's size": {3 * spanMin, spanMin},
		"below a part's size":   {5 * spanMin, spanMin},
		"below all use":         {0, pageSize},
	} {
		fsys := NewLimited(OS(), 4*spanMin)
		f := NewLarge(fsys, filepath.Join(t.TempDir(), "1.img"))
		if _, err := f.WriteAt([]byte{1}, c.written); err != nil {
			t.Fatal(err)
		}
		layout := f.Layout()
		if err := f.Close(); err != nil {
			t.Fatal(err)
		}
		f, err := OpenLarge(NewLimited(OS(), c.limit), f.name, layout)
		if err != nil {
			t.Fatal(err)
		}
		f.sizeLimit = func() uint64 { return uint64(c.limit) }
		if _, err := f.WriteAt([]byte{1}, 2*spanMin); !errors.Is(err, syscall.ENOSPC) || errors.Is(err, ErrTooLarge) || f.Layout() != layout {
			t.Errorf("%s: %v, in %+v", name, err, f.Layout())
		}
		if err := f.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
