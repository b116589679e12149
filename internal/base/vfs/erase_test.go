package vfs

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestErasingTakesNoSpace(t *testing.T) {
	t.Parallel()
	f, err := os.Create(filepath.Join(t.TempDir(), "sparse"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	blocks := func() int64 {
		var stat syscall.Stat_t
		if err := errors.Join(f.Sync(), syscall.Fstat(int(f.Fd()), &stat)); err != nil {
			t.Fatal(err)
		}
		return stat.Blocks
	}
	const size = 3 * zeroChunk
	for _, off := range []int64{0, zeroChunk - 2, size - 4} {
		if _, err := f.WriteAt([]byte("data"), off); err != nil {
			t.Fatal(err)
		}
	}
	before := blocks()
	if err := (osFile{f}).erase(1, size-1); err != nil {
		t.Fatal(err)
	}
	want := make([]byte, size)
	want[0], want[size-1] = 'd', 'a'
	if got, err := os.ReadFile(f.Name()); err != nil || !bytes.Equal(got, want) {
		t.Errorf("not exactly the range is erased: %v", err)
	}
	if after := blocks(); after > before {
		t.Errorf("the file has grown from %d to %d blocks", before, after)
	}
}
