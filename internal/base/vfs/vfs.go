package vfs

import (
	"errors"
	"io"
	"io/fs"
	"path/filepath"
)

// ErrLocked is returned by [FS.Lock] when the lock is already held.
var ErrLocked = errors.New("locked by another process")

// ErrTooLarge is returned by an operation that would exceed the filesystem's maximum file size. It is unrelated to free
// space, and a retry does not help. [Large] works around it as far as possible.
var ErrTooLarge = errors.New("larger than the file system lets a file be")

// FS is a filesystem. Names are paths of the operating system. Errors about missing
// and existing files match [io/fs.ErrNotExist] and [io/fs.ErrExist].
type FS interface {
	// MkdirAll makes a folder and its missing parents.
	MkdirAll(dir string) error
	// Open opens an existing file for reading and writing.
	Open(name string) (File, error)
	// Create opens a file for reading and writing, and creates it if it does not exist. An existing file keeps its
	// content.
	Create(name string) (File, error)
	// Remove removes a file or an empty folder.
	Remove(name string) error
	// RemoveAll removes a folder and everything in it; one that is absent is no error.
	RemoveAll(dir string) error
	// Rename renames a file, replacing any file that has the new name.
	Rename(from, to string) error
	// Link creates a hard link. A file is deleted with its last name.
	Link(from, to string) error
	// Linked reports whether a file has another name besides this one.
	Linked(name string) (bool, error)
	// ReadDir returns the sorted names of a folder's entries.
	ReadDir(dir string) ([]string, error)
	// Exists reports whether there is something of that name.
	Exists(name string) (bool, error)
	// SyncDir makes the names in a folder durable.
	SyncDir(dir string) error
	// Lock takes an exclusive lock on a file, which it creates if needed. It does not wait, but returns [ErrLocked] if
	// this process or another holds the lock. The lock is released when the result is closed or the process dies.
	Lock(name string) (io.Closer, error)
}

// File is an open file. Its methods may be called concurrently. Offsets and lengths
// are bytes and never negative.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	// WriteVector writes pieces of data contiguously from off, with fewer system calls than pieces. As with WriteAt, any
	// part of the data may have been written after an error or a crash.
	WriteVector(pieces [][]byte, off int64) error
	// StartWriteback makes the system begin writing a range to the disk, so that a later Sync has less to do. It
	// guarantees nothing.
	StartWriteback(off, length int64)
	// AwaitWriteback waits for the running writeback of a range. That does not make it durable. Treat an error like one of
	// Sync, which may not report it again.
	AwaitWriteback(off, length int64) error
	// Truncate sets the file's size.
	Truncate(size int64) error
	// PunchHole makes a range read as zeroes, and frees its space if the filesystem can. The file keeps its size; any part
	// of the range beyond it is ignored.
	PunchHole(off, length int64) error
	// ZeroRange makes a range read as zeroes and keeps space reserved for it. The
	// file grows when the range ends beyond it.
	ZeroRange(off, length int64) error
	// Sync makes data and size durable. After an error it is unknown which writes are durable: the kernel may have dropped
	// the pages that it could not write.
	Sync() error
	// Size returns the file's size in bytes.
	Size() (int64, error)
}

// WriteWhole replaces a file's content durably and atomically: a crash leaves the old content or the new.
func WriteWhole(fsys FS, name string, data []byte) error {
	fresh := name + ".new"
	if err := fsys.RemoveAll(fresh); err != nil {
		return err
	}
	file, err := fsys.Create(fresh)
	if err != nil {
		return err
	}
	_, err = file.WriteAt(data, 0)
	if err = errors.Join(err, file.Sync(), file.Close()); err != nil {
		return err
	}
	if err := fsys.Rename(fresh, name); err != nil {
		return err
	}
	return fsys.SyncDir(filepath.Dir(name))
}

// ReadWhole returns a file's content.
func ReadWhole(fsys FS, name string) (_ []byte, err error) {
	file, err := fsys.Open(name)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	size, err := file.Size()
	if err != nil {
		return nil, err
	}
	data := make([]byte, size)
	_, err = io.ReadFull(io.NewSectionReader(file, 0, size), data)
	return data, err
}

// IgnoreMissing returns nil if err says that a file does not exist, and otherwise err.
func IgnoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
