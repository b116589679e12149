package store

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

// removedName marks the folder of a replica that is being removed. It stands there, durably,
// before anything goes, and goes after all else.
const removedName = "removed"

// ErrLost is matched by the error about a folder that holds what only a replica leaves there,
// and not the replica's metadata: they were lost, not yet restored, or lie on a volume that is
// not mounted. Nothing in such a folder is changed but by [Destroy].
var ErrLost = errors.New("the metadata of the copy are missing")

// absent says what a folder without metadata is. Nil: no replica was ever usable there, or it
// is being removed, so whatever is left may go. [Create] makes the metadata durable before
// there can be a layer's file or a note, and [Destroy] marks the folder before it takes any of
// them; so with one of those, and without the mark, the metadata were lost.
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

// demandReplica returns an error unless a folder holds a replica: [ErrNotFound], or [ErrLost].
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

// wipe removes everything from the folder of a replica but its lock. A crash leaves the
// replica as it was, or a folder that is marked, or an empty one.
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
	if err := fsys.SyncDir(dir); err != nil { // nothing else may outlast the mark
		return err
	}
	if err := fsys.Remove(filepath.Join(dir, removedName)); err != nil {
		return err
	}
	return fsys.SyncDir(dir)
}

// Empty makes the replica in dir an empty one, in one durable step, whose journal is to be
// replaced ([Store.NewJournal]): what it holds was never of use to anybody. Files that are
// left over go when it is opened.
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
	defer func() { err = errors.Join(err, r.Close()) }() // it is not written to any more
	// The notes are about the journal that goes.
	for _, note := range []string{safeName, dueName, metaNewName} {
		if err := fsys.RemoveAll(filepath.Join(dir, note)); err != nil {
			return err
		}
	}
	if err := fsys.SyncDir(dir); err != nil {
		return err
	}
	id := r.Identity()
	id.History = "" // that of its next source
	fresh := filepath.Join(dir, metaNewName)
	if err := createMetadata(fresh, id, true, r.files.next); err != nil {
		return err
	}
	if err := fsys.Rename(fresh, filepath.Join(dir, metaName)); err != nil {
		return err
	}
	return fsys.SyncDir(dir)
}

// markRemoved says, durably, that a replica is being removed. From here on there is none.
func markRemoved(fsys vfs.FS, dir string) error {
	marked := filepath.Join(dir, removedName)
	err := fsys.Rename(filepath.Join(dir, metaName), marked)
	if errors.Is(err, fs.ErrNotExist) { // they are lost, or this was begun before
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
