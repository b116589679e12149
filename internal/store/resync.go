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

// Names beside a replica's folder: of the copy that is to take its place, and of those
// whose place was taken and that are kept, with the position where each ended.
const (
	besideSuffix  = ".resync"
	refusedSuffix = ".refused-"
)

// Beside returns the folder in which a copy is prepared that is to take the place of the
// replica in dir.
func Beside(dir string) string { return dir + besideSuffix }

// Local returns the folder of the replica that holds the content of the local images of the one in dir.
func Local(dir string) string { return dir + ".local" }

// Refused returns the folder in which the replica of dir is kept once another has taken
// its place; name tells it from others that are kept.
func Refused(dir, name string) string { return dir + refusedSuffix + name }

// IsRefused reports whether a name in the folder of all replicas is one from [Refused].
func IsRefused(name string) bool { return strings.Contains(name, refusedSuffix) }

// Resynced returns the number of the last request to give changes up that was carried out;
// zero if there was none.
func (r *Store) Resynced() uint64 {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	return r.progress.resync.number
}

// SetResynced notes, durably, that all requests up to a number are carried out, or are void.
// A smaller number than is known changes nothing.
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

// TakePlace makes this copy, durably, the one that takes the place of the replica beside
// which it was made ([Beside]), to carry out the request of a number: [Replace] does it. Its
// journal is another from here on, which begins at its mark ([Store.NewJournal]). The other
// copy is kept under a name, or, if that is empty, destroyed. A copy that is not consistent is
// refused with [ErrSyncing].
func (r *Store) TakePlace(number uint64, keep string) error {
	if err := r.progress.takePlace(number, keep); err != nil {
		return fmt.Errorf("take the place of another copy: %w", err)
	}
	if _, err := r.checkpointer.checkpoint(); err != nil {
		return fmt.Errorf("take the place of another copy: %w", err)
	}
	return nil
}

// Replace carries out what [Store.TakePlace] decided: the copy beside dir takes the place
// of the one in dir. A crash at any moment leaves what another call goes on with. done is
// false if there is no copy beside dir, or if it has not been decided that it takes the
// place: it stays as it is then. Images that were removed and are kept outlast the copy: see bequeath.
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

// besideState returns what the copy beside dir knows of resyncs; nothing if there is none. If that is
// to take the place of the one in dir, both are prepared for it. One
// that cannot be read is in nobody's way while the copy in dir is there: what may have been
// decided has not begun then.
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
		if err == nil { // it must not be lost to the one that takes its name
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

// Drop destroys the copy beside dir, whatever there is of it; none is no error.
func Drop(fsys vfs.FS, dir string) error { return destroyAny(fsys, Beside(dir)) }

// DropLocal is [Drop] for the replica of the local images.
func DropLocal(fsys vfs.FS, dir string) error { return destroyAny(fsys, Local(dir)) }

func destroyAny(fsys vfs.FS, dir string) error {
	err := Destroy(fsys, dir)
	if errors.Is(err, ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// RefusedFolders returns the folders of the replicas that are kept beside dir, in order.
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

// Retire keeps the replica in dir under a name, or, if that is empty, destroys it. It destroys those beside it, except
// the ones that are kept.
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

// DropAll destroys all replicas beside dir: the one that was prepared, that of the local images,
// a fork, and those that are kept.
func DropAll(fsys vfs.FS, dir string) error {
	folders, err := RefusedFolders(fsys, dir)
	errs := []error{err, Drop(fsys, dir), DropLocal(fsys, dir), DropFork(fsys, dir)}
	for _, folder := range folders {
		errs = append(errs, Destroy(fsys, folder))
	}
	return errors.Join(errs...)
}
