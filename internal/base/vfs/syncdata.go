package vfs

import (
	"io/fs"

	"golang.org/x/sys/unix"
)

// SyncData is [File.Sync] without what is not needed to read the data back, such as the time of the last change.
// Where no block was allocated since, the file system's own journal is not waited for.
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
