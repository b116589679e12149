package vfs

import (
	"errors"
	"io"
	"path/filepath"
)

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
