package vfs

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"tidemark/internal/base/lists"
)

const (
	dirMode  = 0o750
	fileMode = 0o640
	pageSize = 4096
)

// OS returns the filesystem of the operating system.
func OS() FS { return osFS{} }

type osFS struct{}

func (osFS) MkdirAll(dir string) error    { return os.MkdirAll(dir, dirMode) }
func (osFS) Remove(name string) error     { return os.Remove(name) }
func (osFS) RemoveAll(dir string) error   { return os.RemoveAll(dir) }
func (osFS) Rename(from, to string) error { return os.Rename(from, to) }

func (osFS) Link(from, to string) error { return os.Link(from, to) }

func (osFS) Linked(name string) (bool, error) {
	var stat unix.Stat_t
	if err := unix.Stat(name, &stat); err != nil {
		return false, &fs.PathError{Op: "stat", Path: name, Err: err}
	}
	return stat.Nlink > 1, nil
}

func (osFS) Open(name string) (File, error) {
	return openFile(name, os.O_RDWR)
}

func (osFS) Create(name string) (File, error) {
	return openFile(name, os.O_RDWR|os.O_CREATE)
}

func openFile(name string, flags int) (File, error) {
	f, err := os.OpenFile(name, flags, fileMode)
	if err != nil {
		return nil, ExplainFileLimit(err)
	}
	return osFile{f}, nil
}

func (osFS) ReadDir(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, ExplainFileLimit(err)
	}
	return lists.Map(entries, os.DirEntry.Name), nil
}

func (osFS) Exists(name string) (bool, error) {
	_, err := os.Lstat(name)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

func (osFS) SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return ExplainFileLimit(err)
	}
	return errors.Join(d.Sync(), d.Close())
}

func (osFS) Lock(name string) (io.Closer, error) {
	return lockFile(name, os.O_RDWR|os.O_CREATE, unix.LOCK_EX)
}

// lockFile opens a file with flags, and locks it with flock. kind is LOCK_EX or LOCK_SH. lockFile does not wait, but
// returns [ErrLocked] if a conflicting lock is held. Closing the result releases the lock.
func lockFile(name string, flags, kind int) (io.Closer, error) {
	f, err := os.OpenFile(name, flags, fileMode)
	if err != nil {
		return nil, ExplainFileLimit(err)
	}
	err = control(f, func(fd int) error { return unix.Flock(fd, kind|unix.LOCK_NB) })
	if err == nil {
		return osLock{f}, nil
	}
	if errors.Is(err, unix.EWOULDBLOCK) {
		err = ErrLocked
	}
	return nil, errors.Join(fmt.Errorf("lock %s: %w", name, err), f.Close())
}

// osLock is a held lock. Close unlocks it explicitly, because closing the file is not enough: a child process that is
// being started has the file open too, and would hold the lock until it closes it.
type osLock struct{ *os.File }

func (l osLock) Close() error {
	err := control(l.File, func(fd int) error { return unix.Flock(fd, unix.LOCK_UN) })
	return errors.Join(err, l.File.Close())
}

type osFile struct{ *os.File }

func (f osFile) Size() (int64, error) {
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	return info.Size(), nil
}

// tooLarge wraps EFBIG in [ErrTooLarge].
func tooLarge(err error) error {
	if errors.Is(err, unix.EFBIG) {
		return fmt.Errorf("%w: %w", ErrTooLarge, err)
	}
	return err
}

func (f osFile) Truncate(size int64) error { return tooLarge(f.File.Truncate(size)) }

// PunchHole implements [File]. On a file system that cannot punch holes, it overwrites the data with zeroes.
func (f osFile) PunchHole(off, length int64) error {
	err := f.punch(off, length)
	if !errors.Is(err, ErrTooLarge) && !errors.Is(err, unix.EOPNOTSUPP) {
		return err
	}
	// Limit the range to the file's size. The system rejects a range that reaches beyond the largest possible file,
	// although there is nothing to punch there.
	size, sizeErr := f.Size()
	if sizeErr != nil {
		return sizeErr
	}
	length = min(length, size-off)
	if length <= 0 {
		return nil
	}
	if errors.Is(err, unix.EOPNOTSUPP) {
		return f.erase(off, off+length)
	}
	return f.punch(off, length)
}

// erase makes a range read as zeroes on a file system that cannot punch holes. It overwrites only the sectors that
// have data, because a write into a hole would take space.
func (f osFile) erase(off, end int64) error {
	buffer := make([]byte, min(end-off, zeroChunk))
	for off < end {
		// A file system that does not track holes reports everything as data, or fails.
		data, err := f.Seek(off, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) || data >= end { // the rest is a hole
			return nil
		}
		if err == nil {
			off = data
		}

		chunk := buffer[:min(end-off, zeroChunk)]
		if _, err := f.ReadAt(chunk, off); err != nil {
			return err
		}
		if err := eraseSectors(f, chunk, off); err != nil {
			return err
		}
		off += int64(len(chunk))
	}
	return nil
}

// eraseSectors makes a range of a file read as zeroes. content is what the file now holds at the offset off. Only the
// sectors that are not all zero are overwritten, because the others may be holes, and a write into a hole would take
// space. Adjacent sectors are overwritten together.
func eraseSectors(f io.WriterAt, content []byte, off int64) error {
	const sector = 512
	var zeroes [sector]byte
	run := off // where the current run of sectors with data begins
	for len(content) > 0 {
		n := min(sector-off%sector, int64(len(content)))
		if bytes.Equal(content[:n], zeroes[:n]) { // this sector ends the run
			if err := writeZeroes(f, run, off-run); err != nil {
				return err
			}
			run = off + n
		}
		content = content[n:]
		off += n
	}
	return writeZeroes(f, run, off-run)
}

func (f osFile) punch(off, length int64) error {
	return f.fallocate(unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, length)
}

// ZeroRange makes a range read as zeroes, and keeps space allocated for it. It uses the fastest way that the file
// system supports: one fallocate call, or else a punched hole that is allocated again, or else writes of zeroes.
func (f osFile) ZeroRange(off, length int64) error {
	err := f.fallocate(unix.FALLOC_FL_ZERO_RANGE, off, length)
	if !errors.Is(err, unix.EOPNOTSUPP) {
		return err
	}
	// tmpfs lacks ZERO_RANGE. Punching followed by plain allocation has the same effect.
	if err := f.PunchHole(off, length); err != nil {
		return err
	}
	err = f.fallocate(0, off, length)
	if !errors.Is(err, unix.EOPNOTSUPP) {
		return err
	}
	return writeZeroes(f, off, length)
}

func (f osFile) fallocate(mode uint32, off, length int64) error {
	if length <= 0 {
		return nil
	}
	err := control(f.File, func(fd int) error { return unix.Fallocate(fd, mode, off, length) })
	if err != nil {
		return fmt.Errorf("fallocate %d bytes at %d of %s: %w", length, off, f.Name(), tooLarge(err))
	}
	return nil
}

// control runs a system call on a file's descriptor, and repeats it after EINTR.
func control(f *os.File, call func(fd int) error) error {
	raw, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var callErr error
	err = raw.Control(func(fd uintptr) {
		for {
			if callErr = call(int(fd)); !errors.Is(callErr, unix.EINTR) {
				return
			}
		}
	})
	return errors.Join(err, callErr)
}

// zeroChunk is how much one write of zeroes carries, in bytes.
const zeroChunk = 256 << 10

func writeZeroes(f io.WriterAt, off, length int64) error {
	if length <= 0 {
		return nil
	}
	zeroes := make([]byte, min(length, zeroChunk))
	for length > 0 {
		n, err := f.WriteAt(zeroes[:min(length, zeroChunk)], off)
		if err != nil {
			return err
		}
		off += int64(n)
		length -= int64(n)
	}
	return nil
}

// SyncData makes a file's data durable with fdatasync, which skips the metadata that is not needed to read the data
// back, such as the modification time. So unless blocks were allocated, it does not wait for the file system's own
// journal. A file that does not come directly from [OS] gets an ordinary [File.Sync].
func SyncData(f File) error {
	plain, ok := f.(osFile)
	if !ok {
		return f.Sync()
	}
	if err := control(plain.File, unix.Fdatasync); err != nil {
		return &fs.PathError{Op: "fdatasync", Path: plain.Name(), Err: err}
	}
	return nil
}

// ExplainFileLimit adds to a "too many open files" error the process's limit and how to raise it. It returns any other error
// unchanged.
func ExplainFileLimit(err error) error {
	var limit syscall.Rlimit
	if !errors.Is(err, syscall.EMFILE) || syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) != nil {
		return err
	}
	return fmt.Errorf("%w: this process may have %d (LimitNOFILE, ulimit -n)", err, limit.Cur)
}

// isTooManyFiles reports whether err means that too many files are open.
func isTooManyFiles(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}

// AllocateAhead allocates space for later appends to a file on ext4, without changing the file's size or content. The
// sync of such an append is then cheaper, because ext4 need not write its records of free blocks (a bitmap and a group
// descriptor). It does nothing on other file systems. It is only an optimization, so it reports no error.
func AllocateAhead(name string, off, length int64) {
	var stat unix.Statfs_t
	if unix.Statfs(name, &stat) != nil || stat.Type != unix.EXT4_SUPER_MAGIC {
		return
	}
	if f, err := os.OpenFile(name, os.O_WRONLY, 0); err == nil {
		_ = control(f, func(fd int) error { return unix.Fallocate(fd, unix.FALLOC_FL_KEEP_SIZE, off, length) })
		_ = f.Close()
	}
}
