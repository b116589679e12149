package vfs

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

func TestDirectReadsLeaveTheCacheAlone(t *testing.T) {
	const size = 64 * pageSize
	name := filepath.Join(t.TempDir(), "f")
	f := NewLarge(NewBounded(OS(), 4), name)
	defer f.Close()
	if _, err := f.WriteAt(bytes.Repeat([]byte{1}, size), 0); errors.Join(err, f.Sync()) != nil {
		t.Fatal(err)
	}
	plain, err := os.OpenFile(name, os.O_RDONLY|unix.O_DIRECT, 0)
	if err != nil {
		t.Skipf("no direct I/O here: %v", err)
	}
	defer plain.Close()
	if err := unix.Fadvise(int(plain.Fd()), 0, size, unix.FADV_DONTNEED); err != nil || cachedPages(t, plain, size) > 0 {
		t.Skipf("the file stays in memory here: %v", err)
	}
	if _, err := f.ReadDirect(DirectBuffer(size), 0); err != nil {
		t.Fatal(err)
	}
	if n := cachedPages(t, plain, size); n > 0 {
		t.Errorf("the read has cached %d pages", n)
	}
}

func cachedPages(t *testing.T, f *os.File, size int) int {
	t.Helper()
	mapped, err := unix.Mmap(int(f.Fd()), 0, size, unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		t.Skipf("the file cannot be mapped here: %v", err)
	}
	defer func() { _ = unix.Munmap(mapped) }()
	cached := make([]byte, size/pageSize)
	if _, _, errno := unix.Syscall(unix.SYS_MINCORE, uintptr(unsafe.Pointer(&mapped[0])), uintptr(size), uintptr(unsafe.Pointer(&cached[0]))); errno != 0 {
		t.Skipf("mincore: %v", errno)
	}
	return bytes.Count(cached, []byte{1})
}
