package store

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

// Suffixes of a store's sibling folders: the staging copy that is to replace it, and replaced copies that are retained,
// whose names end in their last position.
const (
	stagingSuffix = ".resync"
	refusedSuffix = ".refused-"
)

// StagingDir returns the folder in which a copy is prepared to replace the store in dir.
func StagingDir(dir string) string { return dir + stagingSuffix }

// LocalDir returns the folder of the store that holds the content of the local images of the store in dir.
func LocalDir(dir string) string { return dir + ".local" }

// ContentName returns the name of the image that has a local image's content. It is the image's ID, which unlike a name
// never changes and is never reused.
func ContentName(id events.ImageID) string { return strconv.FormatUint(uint64(id), 10) }

// RefusedDir returns the folder in which the store in dir is retained after it is replaced. name distinguishes it from
// other retained copies.
func RefusedDir(dir, name string) string { return dir + refusedSuffix + name }

// IsRefused reports whether a folder name comes from [RefusedDir].
func IsRefused(name string) bool { return strings.Contains(name, refusedSuffix) }

// Resynced returns the number of the last completed resync request, or zero.
func (st *Store) Resynced() uint64 {
	st.core.applying.Lock()
	defer st.core.applying.Unlock()
	return st.progress.resync.number
}

// SetResynced durably records that all resync requests up to a number are completed or void. The number never
// decreases.
func (st *Store) SetResynced(number uint64) error {
	st.core.applying.Lock()
	known := number <= st.progress.resync.number
	if !known {
		st.progress.resync.number = number
		st.core.metaDirty = true
	}
	st.core.applying.Unlock()
	if known {
		return nil
	}
	if _, err := st.checkpoint(); err != nil {
		return fmt.Errorf("record resync %d: %w", number, err)
	}
	return nil
}

// BecomeReplacement durably records that this staging copy ([StagingDir]) is to replace the main store, completing
// resync request number. [Replace] then does the replacing. The copy needs a new journal, which begins at its mark
// ([Store.NewJournal]). The old copy is retained under the name keep, or destroyed if that is empty. It fails with
// [ErrSyncing] if this copy is not consistent.
func (st *Store) BecomeReplacement(number uint64, keep string) error {
	if err := st.progress.becomeReplacement(number, keep); err != nil {
		return fmt.Errorf("replace another copy: %w", err)
	}
	if _, err := st.checkpoint(); err != nil {
		return fmt.Errorf("replace another copy: %w", err)
	}
	return nil
}

// Replace replaces the store in dir with its staging copy, as decided by [Store.BecomeReplacement]. After a crash at
// any point, another call completes it. done is false, and nothing changes, if there is no staging copy or no such
// decision. The old copy's trash survives: see preserveTrash.
func Replace(fsys vfs.FS, dir string) (done bool, err error) {
	state, err := prepareReplacement(fsys, dir)
	if err != nil || !state.replaces {
		return false, err
	}
	if err := replace(fsys, dir, state.keep); err != nil {
		return false, fmt.Errorf("replace the copy in %s: %w", dir, err)
	}
	return true, nil
}

// prepareReplacement reads whether the staging copy next to dir is to replace the store in dir. It returns the staging
// copy's record of that decision, or zero if there is no staging copy. If the replacement is decided, it also preserves
// the old store's trash (see preserveTrash).
//
// A corrupt staging copy is ignored as long as the store in dir exists, because the replacement cannot have begun then.
func prepareReplacement(fsys vfs.FS, dir string) (resync, error) {
	st, err := Open(fsys, StagingDir(dir))
	if errors.Is(err, ErrNotFound) {
		return resync{}, nil
	}
	if fault.CodeOf(err) == fault.Corrupt {
		if there, thereErr := fsys.Exists(filepath.Join(dir, metaName)); there || thereErr != nil {
			return resync{}, thereErr
		}
	}
	if err != nil {
		return resync{}, err
	}
	state := st.progress.resync
	if state.replaces {
		err = preserveTrash(fsys, dir, st)
	}
	return state, errors.Join(err, st.Close())
}

// replace renames the staging copy to dir. If dir still exists, the old store in it is first moved to a sibling folder
// with the name keep, or is erased if keep is empty. It can be repeated after a crash.
func replace(fsys vfs.FS, dir, keep string) error {
	there, err := fsys.Exists(dir)
	if err != nil {
		return err
	}
	switch {
	case there && keep != "":
		err = fsys.Rename(dir, RefusedDir(dir, keep))
		if err == nil { // the rename must be durable before the staging copy takes the name
			err = fsys.SyncDir(filepath.Dir(dir))
		}
	case there:
		err = erase(fsys, dir)
	}
	if err != nil {
		return err
	}
	if err := fsys.Rename(StagingDir(dir), dir); err != nil {
		return err
	}
	return fsys.SyncDir(filepath.Dir(dir))
}

// DropStaging destroys dir's staging copy, if there is one.
func DropStaging(fsys vfs.FS, dir string) error { return destroyAny(fsys, StagingDir(dir)) }

// DropLocal destroys the store of dir's local images, if there is one.
func DropLocal(fsys vfs.FS, dir string) error { return destroyAny(fsys, LocalDir(dir)) }

func destroyAny(fsys vfs.FS, dir string) error {
	err := Destroy(fsys, dir)
	if errors.Is(err, ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// RefusedFolders returns, in order, the sibling folders of dir that retain replaced copies (see [RefusedDir]).
func RefusedFolders(fsys vfs.FS, dir string) ([]string, error) {
	names, err := fsys.ReadDir(filepath.Dir(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("look for refused copies: %w", err)
	}
	var folders []string
	for _, name := range names {
		if strings.HasPrefix(name, filepath.Base(dir)+refusedSuffix) {
			folders = append(folders, filepath.Join(filepath.Dir(dir), name))
		}
	}
	return folders, nil
}

// Retire takes the store in dir out of use. It retains the store in a sibling folder with the name keep (see
// [RefusedDir]), or destroys it if keep is empty. It also destroys the staging copy, the store of local images, and any
// [Fork] that was being built for dir.
func Retire(fsys vfs.FS, dir, keep string) (err error) {
	if keep == "" {
		err = destroyAny(fsys, dir)
	} else {
		err = moveToRefused(fsys, dir, keep)
	}
	if err != nil {
		return err
	}
	return errors.Join(DropStaging(fsys, dir), DropLocal(fsys, dir), DropFork(fsys, dir))
}

// DropAll destroys all sibling stores of dir: the staging copy, the store of local images, a fork, and retained copies.
func DropAll(fsys vfs.FS, dir string) error {
	folders, err := RefusedFolders(fsys, dir)
	errs := []error{err, DropStaging(fsys, dir), DropLocal(fsys, dir), DropFork(fsys, dir)}
	for _, folder := range folders {
		errs = append(errs, Destroy(fsys, folder))
	}
	return errors.Join(errs...)
}

// BecomeReplacementInJournal is [Store.BecomeReplacement] for a copy that keeps the journal that it has followed,
// instead of needing a new one. The old copy is retained under the name keep, or destroyed if that is empty.
func (st *Store) BecomeReplacementInJournal(keep string) error {
	st.core.applying.Lock()
	consistent := st.progress.consistent()
	if consistent {
		st.progress.resync.replaces = true
		st.progress.resync.keep = keep
		st.core.metaDirty = true
	}
	st.core.applying.Unlock()
	if !consistent {
		return fault.New(fault.NotReady, "replace another copy: %w", ErrSyncing)
	}
	if _, err := st.checkpoint(); err != nil {
		return fmt.Errorf("replace another copy: %w", err)
	}
	return nil
}

// trashCopyPrefix begins the name under which a replaced store is retained for its trash. The store's last position
// follows.
const trashCopyPrefix = "removed-"

// preserveTrash saves the trash, the removed images that are still retained, before the store in dir is replaced by the
// store fresh. If fresh has no retention period, it gets the old store's. Unless the old store is going to be retained
// whole, it is reduced to its trash and moved to a sibling folder, provided that the trash has an image.
//
// A damaged old store is ignored, because the resync is meant to discard it. An old store that is merely [Unavailable]
// causes an error, and stays where it is.
func preserveTrash(fsys vfs.FS, dir string, fresh *Store) error {
	old, err := Open(fsys, dir)
	if Unavailable(err) {
		return err
	}
	if err != nil {
		return nil //nolint:nilerr // a damaged old store is ignored
	}
	retention := old.trash.Retention()
	if retention > 0 && fresh.trash.Retention() == 0 {
		_ = fresh.trash.SetRetention(retention) // if the disk is full, the host sets it again later
	}

	hasTrash := false
	keptWhole := fresh.progress.resync.keep != ""
	if !keptWhole && (retention > 0 || old.trash.Any()) {
		old.trashMissing(fresh)
		hasTrash, err = old.KeepOnlyTrash()
	}
	name := trashCopyPrefix + old.Applied().Position.String()
	err = errors.Join(err, old.Close())
	if hasTrash && Unavailable(err) {
		return fmt.Errorf("keep the removed images of the old copy: %w", err)
	}
	if err != nil || !hasTrash {
		return nil //nolint:nilerr // a damaged old store is ignored
	}
	return moveToRefused(fsys, dir, name)
}

// moveToRefused durably renames the store in dir to the sibling folder in which replaced copies are retained (see
// [RefusedDir]). If the folder with the given name exists, it appends the first free number to the name.
func moveToRefused(fsys vfs.FS, dir, name string) error {
	candidate := name
	for n := 1; ; n++ {
		there, err := fsys.Exists(RefusedDir(dir, candidate))
		if err != nil {
			return err
		}
		if !there {
			if err := fsys.Rename(dir, RefusedDir(dir, candidate)); err != nil {
				return err
			}
			return fsys.SyncDir(filepath.Dir(dir))
		}
		candidate = fmt.Sprintf("%s-%d", name, n)
	}
}

// trashMissing moves to the trash the images that a newer copy of the same directory lacks. Their removal is in a part
// of the journal that this store never received.
func (st *Store) trashMissing(newer *Store) {
	st.core.applying.Lock()
	defer st.core.applying.Unlock()
	if st.Identity().History != newer.Identity().History {
		return
	}
	// After a crash, abandonRecovery flags the blocks that may be half-written. It must see the images before they are
	// removed.
	st.abandonRecovery()
	at := stamp{position: st.progress.applied.Position, time: st.progress.applied.Time}
	for _, img := range slices.Collect(maps.Values(st.catalogue.images)) {
		_, there := newer.Image(img.id)
		// The newer copy has never had a higher number. It may have skipped a lower one after a loss, but in doubt the data stay.
		mayBeRemoved := !there && img.id < newer.NextImageID()
		if !mayBeRemoved || !st.trash.mayRetain(img) {
			continue
		}
		for _, s := range img.snapshots {
			st.catalogue.removeSnapshot(s)
		}
		st.catalogue.removeImage(img, at, true)
	}
}

// KeepOnlyTrash durably drops everything but the trash from a store that no longer follows a journal. It reports
// whether the trash has an image.
func (st *Store) KeepOnlyTrash() (left bool, err error) {
	if !st.trash.Any() {
		return false, nil
	}
	st.core.applying.Lock()
	for _, s := range slices.Collect(maps.Values(st.catalogue.snapshots)) {
		st.catalogue.removeSnapshot(s)
	}
	for _, img := range slices.Collect(maps.Values(st.catalogue.images)) {
		st.catalogue.removeImage(img, stamp{}, false)
	}
	st.jobs.set(nil)
	st.catalogue.setSchedules(ScheduleTable{})
	st.restorePoints.replace(events.HistoryConfigured{}, nil)
	st.core.applying.Unlock()
	_, err = st.checkpoint()
	return true, err
}
