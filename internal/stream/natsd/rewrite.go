package natsd

import (
	"errors"
	"path/filepath"

	"tidemark/internal/base/vfs"
)

// rewriter replaces a small file again and again, atomically and durably. It keeps the replaced file as the draft of the
// next, because creating and deleting a file makes the file system write several times as much as renaming does.
type rewriter struct {
	// settled is set if the names are durable. Otherwise the draft may be the file that a power cut would bring back.
	settled bool
}

// write replaces the content of the file name with text, atomically and durably. It keeps the replaced file, and the
// next call overwrites that file and renames it into place. That reuse makes the file system write far less than
// creating and deleting a file each time.
func (r *rewriter) write(fsys vfs.FS, name string, text []byte) error {
	draft := name + ".new"
	old := name + ".tmp"
	// The draft may be overwritten only if the last renames are durable. Otherwise a power cut could make it the file again.
	reuse := r.settled && overwrite(fsys, draft, text)

	// A second name keeps the present file, which then becomes the next draft.
	_ = fsys.Remove(old) // a crash may have left it
	kept := fsys.Link(name, old) == nil

	var err error
	if reuse {
		err = fsys.Rename(draft, name)
	} else {
		err = vfs.WriteWhole(fsys, name, text)
	}
	if err == nil && kept {
		err = fsys.Rename(old, draft)
	}
	err = errors.Join(err, fsys.SyncDir(filepath.Dir(name)))
	r.settled = err == nil
	return err
}

// overwrite writes text over an existing file in place, syncs it, and reports whether it succeeded. It changes nothing
// if the file's size differs from that of text, or if the file has another hard link, which may be a backup.
func overwrite(fsys vfs.FS, name string, text []byte) bool {
	if linked, err := fsys.Linked(name); linked || err != nil {
		return false
	}
	f, err := fsys.Open(name)
	if err != nil {
		return false
	}
	size, err := f.Size()
	fits := err == nil && size == int64(len(text))
	if fits {
		_, err = f.WriteAt(text, 0)
	}
	return errors.Join(err, f.Sync(), f.Close()) == nil && fits
}
