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

// bequeathedName begins the name under which the trash of a copy is kept whose place was taken; the
// position where the copy ended follows.
const bequeathedName = "removed-"

// bequeath prepares a copy in dir for another to take its place: the other one goes on keeping what is
// removed, and, unless the old copy is kept as it is, its trash stays beside it. An old copy that
// is damaged gives nothing to keep: a resync is what it is given up for. One that is [Unavailable] stays.
func bequeath(fsys vfs.FS, dir string, fresh *Store) error {
	old, err := Open(fsys, dir)
	if Unavailable(err) {
		return err
	} else if err != nil {
		return nil //nolint:nilerr // see above
	}
	keep := old.trash.KeepsRemoved()
	if keep > 0 && fresh.trash.KeepsRemoved() == 0 {
		_ = fresh.trash.KeepRemoved(keep) // on a full disk it is told again by whoever holds the copy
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

// setBeside gives a copy that is kept a name that is free.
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

// trashMissing removes the images that a newer copy of the same directory lacks: their removal is in a
// part of the journal that this copy was never given.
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

// KeepOnlyTrash gives up, durably, all of a copy that nobody follows a journal with any more but the
// images that were removed and are kept, and reports whether there is one.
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
