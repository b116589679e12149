// Package privatefile writes small files atomically, with mode 0600. A file gets its name only when its content is on
// the disk, so neither an old file's mode nor a descriptor that is already open exposes the new content. Several
// processes may write the same file at once.
package privatefile

import (
	"errors"
	"os"
	"path/filepath"
)

// Draft is a file that does not have its name yet.
type Draft struct {
	path string
	temp *os.File
}

// NewDraft creates the temporary file. It fails if the folder is not writable. The caller must call Discard.
func NewDraft(path string) (*Draft, error) {
	temp, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*") // mode 0600
	if err != nil {
		return nil, err
	}
	return &Draft{path, temp}, nil
}

// Commit writes the content and replaces the file.
func (d *Draft) Commit(text string) error { return d.commit(text, os.Rename) }

func (d *Draft) commit(text string, name func(temp, path string) error) error {
	_, err := d.temp.WriteString(text)
	if err := errors.Join(err, d.temp.Sync(), d.temp.Close()); err != nil {
		return err
	}
	return name(d.temp.Name(), d.path)
}

// Discard removes the temporary file. A committed file stays.
func (d *Draft) Discard() {
	_ = d.temp.Close()
	_ = os.Remove(d.temp.Name())
}

// Create writes a new file. It returns [os.ErrExist] if there is one.
func Create(path, text string) error { return write(path, text, os.Link) }

// Replace writes a file, whether or not it exists. A power cut may bring the old file back.
func Replace(path, text string) error { return write(path, text, os.Rename) }

// ReplaceDurably is [Replace], and syncs the folder.
func ReplaceDurably(path, text string) error {
	if err := Replace(path, text); err != nil {
		return err
	}
	folder, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	return errors.Join(folder.Sync(), folder.Close())
}

func write(path, text string, name func(temp, path string) error) error {
	d, err := NewDraft(path)
	if err != nil {
		return err
	}
	defer d.Discard()
	return d.commit(text, name)
}
