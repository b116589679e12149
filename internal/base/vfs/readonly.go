package vfs

import (
	"errors"
	"io"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// ReadOnly returns the filesystem of the operating system, on which every change fails. Its locks are shared: they
// exclude those of [OS], but not each other. A lock whose file is missing is free, and stays so.
func ReadOnly() FS { return readOnlyFS{} }

type readOnlyFS struct{ osFS }

func (readOnlyFS) MkdirAll(string) error          { return unix.EROFS }
func (readOnlyFS) Remove(string) error            { return unix.EROFS }
func (readOnlyFS) RemoveAll(string) error         { return unix.EROFS }
func (readOnlyFS) Rename(_, _ string) error       { return unix.EROFS }
func (readOnlyFS) Link(_, _ string) error         { return unix.EROFS }
func (readOnlyFS) Create(string) (File, error)    { return nil, unix.EROFS }
func (readOnlyFS) Open(name string) (File, error) { return openFile(name, os.O_RDONLY) }

func (readOnlyFS) Lock(name string) (io.Closer, error) {
	lock, err := lockFile(name, os.O_RDONLY, unix.LOCK_SH)
	if errors.Is(err, fs.ErrNotExist) {
		return io.NopCloser(nil), nil
	}
	return lock, err
}
