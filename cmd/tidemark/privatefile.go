package main

import (
	"errors"
	"io"
	"os"
	"path/filepath"
)

// Private is the next content of a file, with mode 0600. It replaces the file by a rename, so neither the old mode nor
// a descriptor that is already open exposes it.
type privateFile struct {
	path  string
	draft *os.File
}

// NewPrivate creates the temporary file. It fails if the folder is not writable. The caller must call Discard.
func newPrivateFile(path string) (*privateFile, error) {
	draft, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*") // mode 0600
	if err != nil {
		return nil, err
	}
	return &privateFile{path, draft}, nil
}

// Commit writes the content and replaces the file.
func (f *privateFile) commit(text string) error {
	_, err := f.draft.WriteString(text)
	if err := errors.Join(err, f.draft.Sync(), f.draft.Close()); err != nil {
		return err
	}
	return os.Rename(f.draft.Name(), f.path)
}

// Discard removes the temporary file. After Commit it does nothing.
func (f *privateFile) discard() {
	_ = f.draft.Close()
	_ = os.Remove(f.draft.Name())
}

// Replace atomically replaces the content of a file, and gives it mode 0600.
func replaceFile(path, text string) error {
	f, err := newPrivateFile(path)
	if err != nil {
		return err
	}
	defer f.discard()
	return f.commit(text)
}

// IsPublic reports whether a stream goes to a file that every user may read.
func isPublicFile(stream io.Writer) bool {
	f, ok := stream.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode().IsRegular() && info.Mode().Perm()&0o004 != 0
}
