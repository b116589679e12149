package vfs

import (
	"errors"
	"os"
	"strconv"
	"unsafe"

	"golang.org/x/sys/unix"
)

// directReader is a file that can be read past the page cache.
type directReader interface {
	readDirect(p []byte, off int64) (int, error)
}

// readDirect reads past the page cache if the file can, and through it otherwise.
func readDirect(f File, p []byte, off int64) (int, error) {
	if direct, ok := f.(directReader); ok {
		return direct.readDirect(p, off)
	}
	return f.ReadAt(p, off)
}

// ReadDirect is like ReadAt, but reads from the disk itself. So a good page in the page cache cannot hide damage on the
// disk, and the read evicts no cached pages. The read sees all earlier writes, because the system first writes the
// range back. off and len(p) must be multiples of the page size, and p must come from [DirectBuffer]. Otherwise, and on
// a file system without direct I/O, ReadDirect reads through the cache.
func (f *Large) ReadDirect(p []byte, off int64) (int, error) { return f.read(p, off, readDirect) }

// DirectBuffer returns a buffer that begins at a page boundary.
func DirectBuffer(size int) []byte {
	b := make([]byte, size+pageSize)
	skip := int(-uintptr(unsafe.Pointer(unsafe.SliceData(b))) % pageSize) // the bytes up to the next boundary
	return b[skip : skip+size : skip+size]
}

func (f *boundedFile) readDirect(p []byte, off int64) (int, error) {
	handle, err := f.lockHandle()
	if err != nil {
		return 0, err
	}
	defer f.mu.RUnlock()
	return readDirect(handle, p, off)
}

// readDirect reads from the disk itself with O_DIRECT, past the page cache. If that is not possible, it makes an
// ordinary read. It opens the file again for each call, so that an idle file needs no second descriptor.
func (f osFile) readDirect(p []byte, off int64) (int, error) {
	var direct *os.File
	err := control(f.File, func(fd int) (err error) {
		direct, err = os.OpenFile("/proc/self/fd/"+strconv.Itoa(fd), os.O_RDONLY|unix.O_DIRECT, 0)
		return err
	})
	if err != nil {
		return f.ReadAt(p, off)
	}
	n, err := direct.ReadAt(p, off)
	_ = direct.Close()               // it was only read
	if errors.Is(err, unix.EINVAL) { // the range or the buffer is not aligned
		return f.ReadAt(p, off)
	}
	return n, err
}
