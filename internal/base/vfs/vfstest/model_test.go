package vfstest

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
)

// These tests compare real files with the model of a file from which [Crash] makes its images.

func TestOSFiles(t *testing.T) {
	tier.Medium(t)
	for _, dir := range []string{t.TempDir(), "/dev/shm"} { // disk, and memory, which lacks ZERO_RANGE
		fsys := vfs.OS()
		root, err := os.MkdirTemp(dir, "tidemark-vfs-")
		if err != nil {
			continue
		}
		t.Cleanup(func() { _ = os.RemoveAll(root) })
		seeded.Check(t, func(t *rapid.T) {
			name := filepath.Join(root, "f")
			if err := fsys.RemoveAll(name); err != nil {
				t.Fatal(err)
			}
			f, err := fsys.Create(name)
			if err != nil {
				t.Fatal(err)
			}
			defer f.Close()
			want := newContent()
			for range 12 {
				off, length := rapid.Int64Range(0, 80<<10).Draw(t, "off"), rapid.Int64Range(1, 80<<10).Draw(t, "length")
				g := change{off: off, length: length}
				switch g.kind = rapid.SampledFrom([]OpKind{OpWrite, OpPunchHole, OpZeroRange, OpTruncate}).Draw(t, "kind"); g.kind {
				case OpWrite:
					g.data = bytes.Repeat([]byte{byte(1 + off%255)}, int(length))
					if off%2 == 0 {
						_, err = f.WriteAt(g.data, off)
					} else {
						err = f.WriteVector(slices.Collect(slices.Chunk(g.data, 1+int(off%97))), off)
					}
					f.StartWriteback(off, length)
					err = errors.Join(err, f.AwaitWriteback(off, length))
				case OpPunchHole:
					err = f.PunchHole(off, length)
				case OpZeroRange:
					err = f.ZeroRange(off, length)
				case OpTruncate:
					err = f.Truncate(off)
				}
				if err != nil {
					t.Fatalf("%+v: %v", g, err)
				}
				g.apply(want, always)
				compare(t, f, want)
			}
		})
	}
}

func compare(t *rapid.T, f vfs.File, want *content) {
	size, err := f.Size()
	if err != nil || size != want.size {
		t.Fatalf("size %d, %v, not %d", size, err, want.size)
	}
	got := make([]byte, size)
	if n, err := f.ReadAt(got, 0); n != len(got) {
		t.Fatal(err)
	}
	expected := make([]byte, size)
	for i, page := range want.pages {
		if i*pageSize < size {
			copy(expected[i*pageSize:], page[:])
		}
	}
	if !bytes.Equal(got, expected) {
		t.Fatal("content differs")
	}
}

// TestLarge compares a file that lies in several with one in memory, over all that is done
// to it, and opens it again by its layout in between. The size of the largest file is no
// whole number of pages, nor of writes.
func TestLarge(t *testing.T) {
	tier.Medium(t)
	root := t.TempDir()
	seeded.Check(t, func(t *rapid.T) {
		name := filepath.Join(root, "f")
		if err := errors.Join(os.RemoveAll(root), os.Mkdir(root, 0o700)); err != nil {
			t.Fatal(err)
		}
		fsys := NewLimited(vfs.OS(), 3*pageSize+100)
		f := vfs.NewLarge(fsys, name)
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
					f, err = vfs.OpenLarge(fsys, name, layout)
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
