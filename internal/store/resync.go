package store

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

// Suffixes of a store's sibling folders: the staging copy that is to replace it, and replaced copies that are retained,
// whose names end in their last position.
const (
	besideSuffix  = ".resync"
	refusedSuffix = ".refused-"
)

// StagingDir returns the folder in which a copy is prepared to replace the store in dir.
func Beside(dir string) string { return dir + besideSuffix }

// LocalDir returns the folder of the store that holds the content of the local images of the store in dir.
func Local(dir string) string { return dir + ".local" }

// RefusedDir returns the folder in which the store in dir is retained after it is replaced. name distinguishes it from
// other retained copies.
func Refused(dir, name string) string { return dir + refusedSuffix + name }

// IsRefused reports whether a folder name comes from [RefusedDir].
func IsRefused(name string) bool { return strings.Contains(name, refusedSuffix) }

// Resynced returns the number of the last completed resync request, or zero.
func (r *Store) Resynced() uint64 {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	return r.progress.resync.number
}

// SetResynced durably records that all resync requests up to a number are completed or void. The number never
// decreases.
func (r *Store) SetResynced(number uint64) error {
	r.core.applying.Lock()
	known := number <= r.progress.resync.number
	if !known {
		r.progress.resync.number, r.core.altered = number, true
	}
	r.core.applying.Unlock()
	if known {
		return nil
	}
	if _, err := r.checkpointer.checkpoint(); err != nil {
		return fmt.Errorf("note resync %d: %w", number, err)
	}
	return nil
}

// BecomeReplacement durably records that this staging copy ([StagingDir]) is to replace the main store, completing
// resync request number. [Replace] then does the replacing. The copy needs a new journal, which begins at its mark
// ([Store.NewJournal]). The old copy is retained under the name keep, or destroyed if that is empty. It fails with
// [ErrSyncing] if this copy is not consistent.
func (r *Store) TakePlace(number uint64, keep string) error {
	if err := r.progress.takePlace(number, keep); err != nil {
		return fmt.Errorf("take the place of another copy: %w", err)
	}
	if _, err := r.checkpointer.checkpoint(); err != nil {
		return fmt.Errorf("take the place of another copy: %w", err)
	}
	return nil
}

// Replace replaces the store in dir with its staging copy, as decided by [Store.BecomeReplacement]. After a crash at
// any point, another call completes it. done is false, and nothing changes, if there is no staging copy or no such
// decision. The old copy's trash survives: see preserveTrash.
func Replace(fsys vfs.FS, dir string) (done bool, err error) {
	state, err := besideState(fsys, dir)
	if err != nil || !state.replaces {
		return false, err
	}
	if err := replace(fsys, dir, state.keep); err != nil {
		return false, fmt.Errorf("replace the copy in %s: %w", dir, err)
	}
	return true, nil
}

// prepareReplacement returns the resync record of dir's staging copy, or zero if there is none. If that copy is to
// replace the store in dir, it prepares both. A corrupt staging copy is ignored while the store in dir exists, because
// no replacement has begun then.
func besideState(fsys vfs.FS, dir string) (resync, error) {
	r, err := Open(fsys, Beside(dir))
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
	state := r.progress.resync
	if state.replaces {
		err = bequeath(fsys, dir, r)
	}
	return state, errors.Join(err, r.Close())
}

func replace(fsys vfs.FS, dir, keep string) error {
	there, err := fsys.Exists(dir)
	if err != nil {
		return err
	}
	switch {
	case there && keep != "":
		err = fsys.Rename(dir, Refused(dir, keep))
		if err == nil { // the rename must be durable before the staging copy takes the name
			err = fsys.SyncDir(filepath.Dir(dir))
		}
	case there:
		err = erase(fsys, dir)
	}
	if err != nil {
		return err
	}
	if err := fsys.Rename(Beside(dir), dir); err != nil {
		return err
	}
	return fsys.SyncDir(filepath.Dir(dir))
}

// DropStaging destroys dir's staging copy, if there is one.
func Drop(fsys vfs.FS, dir string) error { return destroyAny(fsys, Beside(dir)) }

// DropLocal destroys the store of dir's local images, if there is one.
func DropLocal(fsys vfs.FS, dir string) error { return destroyAny(fsys, Local(dir)) }

func destroyAny(fsys vfs.FS, dir string) error {
	err := Destroy(fsys, dir)
	if errors.Is(err, ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// RefusedFolders returns the folders of dir's retained copies, in order.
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

// Retire retains the store in dir under the name keep, or destroys it if that is empty. It destroys the sibling stores,
// except retained ones.
func Retire(fsys vfs.FS, dir, keep string) (err error) {
	if keep == "" {
		err = destroyAny(fsys, dir)
	} else {
		err = setBeside(fsys, dir, keep)
	}
	if err != nil {
		return err
	}
	return errors.Join(Drop(fsys, dir), DropLocal(fsys, dir), DropFork(fsys, dir))
}

// DropAll destroys all sibling stores of dir: the staging copy, the store of local images, a fork, and retained copies.
func DropAll(fsys vfs.FS, dir string) error {
	folders, err := RefusedFolders(fsys, dir)
	errs := []error{err, Drop(fsys, dir), DropLocal(fsys, dir), DropFork(fsys, dir)}
	for _, folder := range folders {
		errs = append(errs, Destroy(fsys, folder))
	}
	return errors.Join(errs...)
}
