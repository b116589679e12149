// Package privatefile writes small files atomically and durably, with mode 0600. A file gets its name only when its
// content is on the disk, so neither an old file's mode nor a descriptor that is already open exposes the new content.
// Several processes may write the same file at once.
package privatefile

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
)

// Draft is a file that does not have its name yet.
type Draft struct {
	path  string
	temp  *os.File
	fsync func(*os.File) error
}

// NewDraft creates the temporary file. It fails if the folder is not writable. The caller must call Discard.
func NewDraft(path string) (*Draft, error) {
	temp, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*") // mode 0600
	if err != nil {
		return nil, err
	}
	return &Draft{path, temp, (*os.File).Sync}, nil
}

// Commit writes the content and replaces the file.
func (d *Draft) Commit(text string) error { return d.commit(text, os.Rename) }

// commit writes text to the draft's temporary file and syncs it. Then it calls name, which is [os.Link] or [os.Rename],
// to give the file its final path, and syncs the folder.
func (d *Draft) commit(text string, name func(temp, path string) error) error {
	_, err := d.temp.WriteString(text)
	if err := errors.Join(err, d.fsync(d.temp), d.temp.Close()); err != nil {
		return err
	}
	nameErr := name(d.temp.Name(), d.path)
	// Sync the folder even after nameErr. Another process may just have created the file, and the caller then uses that
	// file, so its name must be durable too.
	if err := syncName(d.path, d.fsync); err != nil {
		return err
	}
	return nameErr
}

// SyncName makes the name of a file or folder durable, where that is possible.
func SyncName(path string) error { return syncName(path, (*os.File).Sync) }

// syncName makes the name of a file or folder durable, by calling fsync for the folder that contains it. It returns nil
// if that folder cannot be synced at all.
func syncName(path string, fsync func(*os.File) error) error {
	folder, err := os.Open(filepath.Dir(path))
	if err == nil {
		err = errors.Join(fsync(folder), folder.Close())
	}
	if errors.Is(err, os.ErrPermission) || errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		return nil // the user may only write to the folder, or its file system syncs no folders
	}
	return err
}

// Discard removes the temporary file. A committed file stays.
func (d *Draft) Discard() {
	_ = d.temp.Close()
	_ = os.Remove(d.temp.Name())
}

// Create writes a new file. It returns [os.ErrExist] if there is one.
func Create(path, text string) error { return write(path, text, os.Link) }

// Replace writes a file, whether or not it exists.
func Replace(path, text string) error { return write(path, text, os.Rename) }

// write writes text durably to a temporary file next to path. Then it calls name, which is [os.Link] or [os.Rename], to
// give the file its final path.
func write(path, text string, name func(temp, path string) error) error {
	d, err := NewDraft(path)
	if err != nil {
		return err
	}
	defer d.Discard()
	return d.commit(text, name)
}
