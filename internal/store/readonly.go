package store

import (
	"errors"
	"path/filepath"

	"tidemark/internal/base/vfs"
)

// OpenReadOnly is [Open] without any change to the folder: it neither upgrades nor cleans up. The store serves only
// for reading. A missing data file is no error, so that the other images can be read: its blocks are bad.
func OpenReadOnly(dir string) (*Store, error) {
	fsys := vfs.NewBounded(vfs.ReadOnly(), vfs.OpenFilesMax())
	if err := requireStore(fsys, dir); err != nil {
		return nil, err
	}
	lock, err := takeLock(fsys, dir)
	if err != nil {
		return nil, err
	}
	path := filepath.Join(dir, metaName)
	meta, err := openMetadata(path, readOnly)
	if err != nil {
		return nil, errors.Join(confirmDamage(path, err), lock.Close())
	}

	st := newStore(fsys, dir, lock, meta)
	st.files.access = readOnly
	if err := confirmDamage(path, st.load()); err != nil {
		return nil, errors.Join(err, st.closeFiles())
	}
	clean, err := st.closed.matches(uint64(st.progress.applied.Position))
	err = errors.Join(err, st.markers.load(), st.layers.checkLabels(st.restorePoints.used))
	if err != nil {
		return nil, errors.Join(err, st.closeFiles())
	}
	st.core.recovering.Store(!clean)
	st.layers.distrustUnchecked(st.lost, &commit{}) // only in memory: the commit is discarded
	return st, nil
}
