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

// Rewrite restores an open file that was deleted or replaced on the disk. It copies the content from the open
// descriptor to a new file, durably gives the new file the original name, and switches the file's users to it. Reads
// and writes go on meanwhile. Calls must not be concurrent.
//
// wrote is called with the size of each piece that was copied, and its error ends the copying. vacate is called just
// before the new file takes the name, so that the caller can save any other file that has the name. If the copying or
// the renaming fails, the open file is as it was. It is no error if the file is closed meanwhile.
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

// install renames a complete temporary file to name. It first calls vacate, which saves any other file that has that
// name.
func install(fsys FS, temporary, name string, vacate func() error) error {
	if err := vacate(); err != nil {
		return err
	}
	return fsys.Rename(temporary, name)
}

// beginMirror begins the copying of an open file to a new file, m.to. It wraps the file's handle in m, which repeats
// every later change in the new file. If the file has no descriptor at present, beginMirror reopens it first, and
// returns [ErrGone] if the file no longer exists under its name.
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

// fill copies the content of an open file (m.File) to the new file that is to replace it (m.to), one chunk at a time,
// and syncs the new file. m repeats concurrent writes in the new file, so the chunks that were copied stay current.
// wrote is called with the size of each chunk, and its error ends the copying.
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
			return m.to.Sync() // without the lock, so that the final sync, which blocks the file's users, has little to do
		}
		if err := wrote(copied); err != nil {
			return err
		}
		off = next
	}
}

// endMirror ends the copying of an open file (m.File) to the new file that is to replace it (m.to). err is the result
// of the copying. If the copying and all writes that m has repeated in the new file have succeeded, endMirror syncs the
// new file, calls commit to give it the file's name, and makes it the file's handle. After any error, the old file
// stays the handle.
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

// copyChunk copies the next chunk of data at or after the offset off from one file to another, through buffer. It skips
// holes, so that they stay holes. It returns the offset at which to continue, and the number of bytes that it copied.
// When no data is left, it gives the destination the size of the source, and copied is zero.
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

// nextData returns the first range of a file at or after off that is not a hole. size is the file's size, and both
// results equal size if only a hole is left. If holes cannot be detected, the range is the whole rest of the file.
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

// both applies a change to a file that is being copied (m.File), and to the new copy (m.to). It returns only the error
// of the original file, so that a failing copy does not disturb the file's users. An error in either file is recorded
// in m.failed, which keeps the copy from replacing the original.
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

// RewriteIdle restores an open file that was deleted or replaced on the disk. The file must not be changed during the
// call. The parameter from is its open descriptor, whose content is durably copied to a new file called name. vacate is
// called just before the new file takes the name, so that the caller can save any other file that has the name. The
// caller must open the new file itself.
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

// DeviceOf returns the file system on which a folder is. For a folder that does not exist, it returns that of the
// nearest existing ancestor.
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
