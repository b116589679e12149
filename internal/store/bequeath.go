package store

import (
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/vfs"
)

// trashCopyPrefix begins the name under which a replaced store is retained for its trash. The store's last position
// follows.
const bequeathedName = "removed-"

// preserveTrash prepares the store in dir to be replaced by fresh, which inherits the trash retention. Unless the old
// store is retained whole, it is reduced to its trash and moved away. A damaged old store is ignored, because the
// resync is meant to discard it. One that is [Unavailable] is an error, and stays.
func bequeath(fsys vfs.FS, dir string, fresh *Store) error {
	old, err := Open(fsys, dir)
	if Unavailable(err) {
		return err
	} else if err != nil {
		return nil //nolint:nilerr // see above
	}
	keep := old.trash.KeepsRemoved()
	if keep > 0 && fresh.trash.KeepsRemoved() == 0 {
		_ = fresh.trash.KeepRemoved(keep) // if the disk is full, the host sets it again later
	}
	left := false
	if fresh.progress.resync.keep == "" && (keep > 0 || old.trash.Any()) {
		old.trashMissing(fresh)
		left, err = old.KeepOnlyTrash()
	}
	name := bequeathedName + old.Applied().Position.String()
	err = errors.Join(err, old.Close())
	if left && Unavailable(err) {
		return fmt.Errorf("keep the removed images of the old copy: %w", err)
	} else if err != nil || !left {
		return nil //nolint:nilerr // see above
	}
	return setBeside(fsys, dir, name)
}

// moveToRefused renames a store to an unused [RefusedDir] name.
func setBeside(fsys vfs.FS, dir, name string) error {
	for n, free := 1, name; ; n++ {
		there, err := fsys.Exists(Refused(dir, free))
		if err != nil {
			return err
		}
		if !there {
			if err := fsys.Rename(dir, Refused(dir, free)); err != nil {
				return err
			}
			return fsys.SyncDir(filepath.Dir(dir))
		}
		free = fmt.Sprintf("%s-%d", name, n)
	}
}

// trashMissing moves to the trash the images that a newer copy of the same directory lacks. Their removal is in a part
// of the journal that this store never received.
func (r *Store) trashMissing(newer *Store) {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	if r.Identity().History != newer.Identity().History {
		return
	}
	at := stamp{position: r.progress.applied.Position, time: r.progress.applied.Time}
	for _, img := range slices.Collect(maps.Values(r.catalogue.images)) {
		if _, there := newer.Image(img.id); there || img.id >= newer.NextImageID() || !r.trash.mayKeep(img) {
			continue
		}
		for _, s := range img.snapshots {
			r.catalogue.removeSnapshot(s)
		}
		r.catalogue.removeImage(img, at, true)
	}
}

// KeepOnlyTrash durably drops everything but the trash from a store that no longer follows a journal. It reports
// whether the trash has an image.
func (r *Store) KeepOnlyTrash() (left bool, err error) {
	if !r.trash.Any() {
		return false, nil
	}
	r.core.applying.Lock()
	for _, s := range slices.Collect(maps.Values(r.catalogue.snapshots)) {
		r.catalogue.removeSnapshot(s)
	}
	for _, img := range slices.Collect(maps.Values(r.catalogue.images)) {
		r.catalogue.removeImage(img, stamp{}, false)
	}
	r.jobs.set(nil)
	r.past.replace(events.HistoryConfigured{}, nil)
	r.core.applying.Unlock()
	_, err = r.checkpointer.checkpoint()
	return true, err
}
