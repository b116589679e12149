package vfs

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

const (
	// rewriteSuffix names a file until it is complete.
	rewriteSuffix = ".rewrite"
	// rewriteChunk is how many bytes are copied while the file's users wait.
	rewriteChunk = 1 << 20
)

// ErrGone is returned for a file that has neither its name nor a descriptor.
var ErrGone = errors.New("it was deleted or replaced while it had no open descriptor")

// Rewrite durably copies the file from its descriptor to a new file of its name, and continues with that one. Reads and
// writes go on meanwhile. vacate is called just before the new file takes the name, to save whatever has it. After an
// error the file is as it was. A file that is closed meanwhile is no error. Calls must not be concurrent.
// wrote is called with the size of each piece that was copied, and its error ends the copying.
func (t Tracked) Rewrite(wrote func(bytes int) error, vacate func() error) (err error) {
	f := t.f
	fsys := f.fs.FS
	temporary := f.name + rewriteSuffix
	if err := fsys.RemoveAll(temporary); err != nil {
		return err
	}
	m := &mirror{}
	if m.to, err = fsys.Create(temporary); err != nil {
		return err
	}

	err = f.beginMirror(m)
	if err == nil {
		fillErr := f.fill(m, wrote)
		err = f.endMirror(m, fillErr, func() error { return install(fsys, temporary, f.name, vacate) })
	}
	if err == nil {
		_ = m.File.Close() // nothing depends on it any more
		return fsys.SyncDir(filepath.Dir(f.name))
	}

	_ = m.to.Close()
	_ = fsys.Remove(temporary) // the next call removes it too
	if errors.Is(err, fs.ErrClosed) {
		return nil
	}
	return err
}

func install(fsys FS, temporary, name string, vacate func() error) error {
	if err := vacate(); err != nil {
		return err
	}
	return fsys.Rename(temporary, name)
}

// beginMirror makes m the file's handle, around the present one. It reopens the file if that has no handle.
func (f *boundedFile) beginMirror(m *mirror) error {
	for {
		f.mu.Lock()
		m.File = f.handle
		if m.File != nil {
			f.handle = m
		}
		f.mu.Unlock()
		if m.File != nil {
			return nil
		}

		err := f.open(f.fs.FS.Open)
		if isAbsent(err) || errors.Is(err, ErrGone) {
			return ErrGone
		}
		if err != nil {
			return err
		}
	}
}

// fill copies the content to the mirror's new file.
func (f *boundedFile) fill(m *mirror, wrote func(bytes int) error) error {
	buffer := make([]byte, rewriteChunk)
	var off int64
	for {
		// The lock keeps the file's users from changing a chunk between its read and its write.
		f.mu.Lock()
		if f.closed {
			f.mu.Unlock()
			return fs.ErrClosed
		}
		next, copied, err := copyChunk(m.to, m.File, off, buffer)
		f.mu.Unlock()
		if err != nil {
			return err
		}
		if copied == 0 {
			return m.to.Sync() // while the users go on, so that endMirror has little left to sync under the lock
		}
		if err := wrote(copied); err != nil {
			return err
		}
		off = next
	}
}

// endMirror makes the new file the handle if it is whole, and commit succeeds. Otherwise the old one stays. err is the
// result of fill.
func (f *boundedFile) endMirror(m *mirror, err error, commit func() error) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return fs.ErrClosed
	}
	f.handle = m.File
	if err != nil {
		return err
	}
	if failed := m.failed.Load(); failed != nil {
		return *failed
	}
	if err := m.to.Sync(); err != nil {
		return err
	}
	if err := commit(); err != nil {
		return err
	}
	f.fs.countHolder(f.id, -1)
	f.handle = m.to
	f.id = idOf(m.to)
	f.fs.countHolder(f.id, 1)
	return nil
}

// copyChunk copies the next data at or after off, and returns where to continue. It leaves holes as they are. At the
// end of the data it copies nothing, and gives the new file its size.
func copyChunk(to, from File, off int64, buffer []byte) (next int64, copied int, err error) {
	size, err := from.Size()
	if err != nil {
		return 0, 0, err
	}
	off, end := nextData(from, off, size)
	if off >= size {
		return 0, 0, to.Truncate(size)
	}
	chunk := buffer[:min(end-off, int64(len(buffer)))]
	if n, err := from.ReadAt(chunk, off); n < len(chunk) {
		return 0, 0, err
	}
	_, err = to.WriteAt(chunk, off)
	return off + int64(len(chunk)), len(chunk), err
}

// nextData returns the first range at or after off that may have data. It begins at size if there is none.
func nextData(f File, off, size int64) (from, to int64) {
	seeker, ok := f.(io.Seeker)
	if !ok {
		return off, size
	}
	from, err := seeker.Seek(off, unix.SEEK_DATA)
	if errors.Is(err, unix.ENXIO) {
		return size, size
	}
	if err == nil {
		to, err = seeker.Seek(from, unix.SEEK_HOLE)
	}
	if err != nil { // the file system does not track holes
		return off, size
	}
	return from, to
}

// mirror is the handle of a file that is being rewritten. It repeats each change in the new file. An error there fails
// only the rewriting.
type mirror struct {
	File
	to     File
	failed atomic.Pointer[error]
}

// both makes a change in the old and in the new file. It returns only the old file's error, and records either one as a
// failure of the rewriting.
func (m *mirror) both(change func(File) error) error {
	err := change(m.File)
	if failed := errors.Join(err, change(m.to)); failed != nil {
		m.failed.CompareAndSwap(nil, &failed)
	}
	return err
}

// WriteAt implements [File].
func (m *mirror) WriteAt(p []byte, off int64) (int, error) {
	if err := m.WriteVector([][]byte{p}, off); err != nil {
		return 0, err
	}
	return len(p), nil
}

// WriteVector implements [File].
func (m *mirror) WriteVector(pieces [][]byte, off int64) error {
	return m.both(func(f File) error { return f.WriteVector(pieces, off) })
}

// Truncate implements [File].
func (m *mirror) Truncate(size int64) error {
	return m.both(func(f File) error { return f.Truncate(size) })
}

// PunchHole implements [File].
func (m *mirror) PunchHole(off, length int64) error {
	return m.both(func(f File) error { return f.PunchHole(off, length) })
}

// ZeroRange implements [File].
func (m *mirror) ZeroRange(off, length int64) error {
	return m.both(func(f File) error { return f.ZeroRange(off, length) })
}

// RewriteIdle is [Tracked.Rewrite] for a file that nothing changes meanwhile. The caller opens the new file itself.
func RewriteIdle(fsys FS, name string, from *os.File, vacate func() error) error {
	temporary := name + rewriteSuffix
	buffer := make([]byte, rewriteChunk)
	if err := fsys.RemoveAll(temporary); err != nil {
		return err
	}
	to, err := fsys.Create(temporary)
	if err != nil {
		return err
	}

	var off int64
	for {
		var copied int
		off, copied, err = copyChunk(to, osFile{from}, off, buffer)
		if err != nil || copied == 0 {
			break
		}
	}
	err = errors.Join(err, to.Sync(), to.Close())
	if err == nil {
		err = install(fsys, temporary, name, vacate)
	}
	if err != nil {
		return errors.Join(err, fsys.Remove(temporary))
	}
	return fsys.SyncDir(filepath.Dir(name))
}

// Device identifies a mounted file system.
type Device uint64

// DeviceOf returns the file system that has a folder, or that would get it if it were created.
func DeviceOf(dir string) (Device, error) {
	info, err := os.Stat(dir)
	switch {
	case isAbsent(err) && dir != filepath.Dir(dir):
		return DeviceOf(filepath.Dir(dir))
	case err != nil:
		return 0, fmt.Errorf("find the file system of a folder: %w", err)
	}
	return Device(statOf(info).Dev), nil
}
