package main

import (
	"errors"
	"io"
	"os"
	"path/filepath"
)

// Private is the next content of a file, with mode 0600. It replaces the file by a rename, so neither the old mode nor
// a descriptor that is already open exposes it.
type Private struct {
	path string
	temp *os.File
}

// NewPrivate creates the temporary file. It fails if the folder is not writable. The caller must call Discard.
func NewPrivate(path string) (*Private, error) {
	draft, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*") // mode 0600
	if err != nil {
		return nil, err
	}
	return &Private{path, draft}, nil
}

// Commit writes the content and replaces the file.
func (f *Private) Commit(text string) error {
	_, err := f.temp.WriteString(text)
	if err := errors.Join(err, f.temp.Sync(), f.temp.Close()); err != nil {
		return err
	}
	return os.Rename(f.temp.Name(), f.path)
}

// Discard removes the temporary file. After Commit it does nothing.
func (f *Private) Discard() {
	_ = f.temp.Close()
	_ = os.Remove(f.temp.Name())
}

// Replace atomically replaces the content of a file, and gives it mode 0600.
func Replace(path, text string) error {
	f, err := NewPrivate(path)
	if err != nil {
		return err
	}
	defer f.Discard()
	return f.Commit(text)
}

// IsPublic reports whether a stream goes to a file that every user may read.
func IsPublic(stream io.Writer) bool {
	f, ok := stream.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode().IsRegular() && info.Mode().Perm()&0o004 != 0
}
