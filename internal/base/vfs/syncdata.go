package vfs

import (
	"io/fs"

	"golang.org/x/sys/unix"
)

// SyncData is [File.Sync] without the metadata that is not needed to read the data back, such as the modification time.
// Unless blocks were allocated, it does not wait for the file system's own journal.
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
