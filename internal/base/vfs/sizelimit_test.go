package vfs

import (
	"errors"
	"path/filepath"
	"syscall"
	"testing"
)

// An image whose file is too large for good is set aside. A limit that was lowered must not lead to that.
func TestLoweredFileSizeLimitIsAFullDisk(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ written, limit int64 }{
		"below the file's size": {3 * spanMin, spanMin},
		"below a part's size":   {5 * spanMin, spanMin},
		"below all use":         {0, pageSize},
	} {
		fsys := NewLimited(OS(), 4*spanMin)
		f, err := CreateLarge(fsys, filepath.Join(t.TempDir(), "1.img"))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := f.WriteAt([]byte{1}, c.written); err != nil {
			t.Fatal(err)
		}
		layout := f.Layout()
		if err := f.Close(); err != nil {
			t.Fatal(err)
		}
		if f, err = OpenLarge(NewLimited(OS(), c.limit), f.name, layout); err != nil {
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
