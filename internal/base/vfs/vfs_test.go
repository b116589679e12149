package vfs

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestLock(t *testing.T) {
	name := filepath.Join(t.TempDir(), "lock")
	lock, err := OS().Lock(name)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := OS().Lock(name); !errors.Is(err, ErrLocked) {
		t.Fatalf("second lock: %v", err)
	}
	if err := lock.Close(); err != nil {
		t.Fatal(err)
	}
	if lock, err = OS().Lock(name); err != nil {
		t.Fatalf("lock after release: %v", err)
	}
	if err := lock.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := OS().Lock(filepath.Join(name, "x", "y")); err == nil || errors.Is(err, ErrLocked) {
		t.Fatalf("lock in no folder: %v", err)
	}
}

// TestTooLarge asks a real file system for more than one file can hold: 2^62 bytes are more
// than any does but those without a limit of their own.
func TestTooLarge(t *testing.T) {
	f, err := OS().Create(filepath.Join(t.TempDir(), "f"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	const far = 1 << 62
	if err := f.Truncate(far); err == nil {
		t.Skip("files have any size here")
	}
	_, writeErr := f.WriteAt([]byte("x"), far)
	for what, err := range map[string]error{
		"truncate": f.Truncate(far), "write": writeErr, "vector": f.WriteVector([][]byte{{1}, {2}}, far), "zero": f.ZeroRange(far, pageSize),
	} {
		if !errors.Is(err, ErrTooLarge) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if err := f.PunchHole(0, far); err != nil {
		t.Errorf("punch what is not there: %v", err)
	}
}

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
