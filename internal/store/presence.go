package store

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

// removedName marks the folder of a store that is being removed. It is created durably before anything is deleted, and
// is deleted last.
const removedName = "removed"

// ErrLost is matched by the error for a folder that has a store's files but not its metadata. These were lost, are not
// yet restored, or are on a volume that is not mounted. Only [Destroy] changes such a folder.
var ErrLost = errors.New("the metadata of the copy are missing")

// checkNotLost classifies a folder without metadata. It returns nil if the folder never held a usable store, or if that
// is being removed, so that any remaining files may be deleted. [Create] makes the metadata durable before a layer file
// or a marker can exist, and [Destroy] creates removedName before it deletes any. So if such a file exists without
// removedName, the metadata were lost.
func absent(fsys vfs.FS, dir string) error {
	removed, err := fsys.Exists(filepath.Join(dir, removedName))
	if err != nil || removed {
		return err
	}
	layers, err := fsys.ReadDir(filepath.Join(dir, layersFolder))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	left := len(layers) > 0
	for _, note := range []string{safeName, dueName, damageName} {
		there, err := fsys.Exists(filepath.Join(dir, note))
		if err != nil {
			return err
		}
		left = left || there
	}
	if left {
		return fault.New(fault.Corrupt, "%w: no %s beside %d files with the data of images; nothing was changed, and it goes on when that file is put back",
			ErrLost, metaName, len(layers))
	}
	return nil
}

// requireStore returns [ErrNotFound] or [ErrLost] unless a folder holds a store.
func demandReplica(fsys vfs.FS, dir string) error {
	there, err := fsys.Exists(filepath.Join(dir, metaName))
	if err != nil || there {
		return err
	}
	if err := absent(fsys, dir); err != nil {
		return err
	}
	return fault.New(fault.NotFound, "no replica there: %w", ErrNotFound)
}

// wipe removes everything but the lock from a store's folder. A crash leaves the unchanged store, a folder marked as
// removed, or an empty one.
func wipe(fsys vfs.FS, dir string) error {
	names, err := fsys.ReadDir(dir)
	if err != nil || len(names) == 1 && names[0] == lockName {
		return err
	}
	if err := markRemoved(fsys, dir); err != nil {
		return err
	}
	for _, name := range names {
		if name == lockName || name == removedName {
			continue
		}
		if err := fsys.RemoveAll(filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	if err := fsys.SyncDir(dir); err != nil { // no other file may outlast removedName
		return err
	}
	if err := fsys.Remove(filepath.Join(dir, removedName)); err != nil {
		return err
	}
	return fsys.SyncDir(dir)
}

// Empty resets the store in dir to an empty one whose journal must be replaced ([Store.NewJournal]), in one durable
// step. It is for a store whose content was never usable. The next Open removes the leftover files.
func Empty(fsys vfs.FS, dir string) error {
	if err := empty(fsys, dir); err != nil {
		return fmt.Errorf("empty the replica in %s: %w", dir, err)
	}
	return nil
}

func empty(fsys vfs.FS, dir string) (err error) {
	r, err := Open(fsys, dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.Close()) }() // it is not written to again
	// The markers describe the old journal.
	for _, note := range []string{safeName, dueName, metaNewName} {
		if err := fsys.RemoveAll(filepath.Join(dir, note)); err != nil {
			return err
		}
	}
	if err := fsys.SyncDir(dir); err != nil {
		return err
	}
	id := r.Identity()
	id.History = "" // it adopts that of its next source
	fresh := filepath.Join(dir, metaNewName)
	if err := createMetadata(fresh, id, true, r.files.next); err != nil {
		return err
	}
	if err := fsys.Rename(fresh, filepath.Join(dir, metaName)); err != nil {
		return err
	}
	return fsys.SyncDir(dir)
}

// markRemoved durably marks a store as being removed. From then on it no longer exists.
func markRemoved(fsys vfs.FS, dir string) error {
	marked := filepath.Join(dir, removedName)
	err := fsys.Rename(filepath.Join(dir, metaName), marked)
	if errors.Is(err, fs.ErrNotExist) { // the metadata are lost, or an earlier removal was interrupted
		var file vfs.File
		if file, err = fsys.Create(marked); err == nil {
			err = file.Close()
		}
	}
	if err != nil {
		return fmt.Errorf("mark as removed: %w", err)
	}
	return fsys.SyncDir(dir)
}
