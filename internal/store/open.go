package store

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"

	"go.etcd.io/bbolt"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

// Create creates an empty store in the folder dir. It fails with [ErrExists] if there is one, and with [vfs.ErrLocked]
// if it is in use. After a crash, [Open] finds either no store or a complete one.
func Create(fsys vfs.FS, dir string, id Identity) (*Store, error) {
	r, err := create(fsys, dir, id)
	if err != nil {
		return nil, fmt.Errorf("create replica of %v in %s: %w", id.Name, dir, err)
	}
	return r, nil
}

func create(fsys vfs.FS, dir string, id Identity) (*Store, error) {
	if err := fsys.MkdirAll(dir); err != nil {
		return nil, err
	}
	lock, err := takeLock(fsys, dir)
	if err != nil {
		return nil, err
	}
	if err := initialise(fsys, dir, id); err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return openLocked(fsys, dir, lock)
}

func initialise(fsys vfs.FS, dir string, id Identity) error {
	if err := id.check(); err != nil {
		return err
	}
	there, err := fsys.Exists(filepath.Join(dir, metaName))
	if err != nil {
		return err
	}
	if there {
		return fault.New(fault.Exists, "replica %w", ErrExists)
	}
	if err := absent(fsys, dir); err != nil {
		return err
	}
	// Remove what an interrupted creation or removal has left.
	if err := wipe(fsys, dir); err != nil {
		return err
	}
	fresh := filepath.Join(dir, metaNewName)
	if err := fsys.MkdirAll(filepath.Join(dir, layersFolder)); err != nil {
		return err
	}
	if err := createMetadata(fresh, id, false, 1); err != nil {
		return err
	}
	if err := fsys.Rename(fresh, filepath.Join(dir, metaName)); err != nil {
		return err
	}
	if err := fsys.SyncDir(dir); err != nil {
		return err
	}
	return fsys.SyncDir(filepath.Dir(dir))
}

func takeLock(fsys vfs.FS, dir string) (io.Closer, error) {
	lock, err := fsys.Lock(filepath.Join(dir, lockName))
	switch {
	case errors.Is(err, vfs.ErrLocked):
		return nil, fault.New(fault.Busy, "the replica is in use: %w", err)
	case errors.Is(err, fs.ErrNotExist):
		return nil, fault.New(fault.NotFound, "no replica there: %w", ErrNotFound)
	}
	return lock, err
}

// Open opens the store in the folder dir as of its last checkpoint. Later messages must be applied again. After a crash
// the files may already hold parts of those, so the content matches [Store.Applied] only once replay has reached the
// position before the crash. Open fails with [ErrNotFound] if there is no store, with [vfs.ErrLocked] if it is in use,
// and with [fault.Corrupt] if it is damaged, which includes [ErrLost] if its metadata are missing.
func Open(fsys vfs.FS, dir string) (*Store, error) {
	r, err := open(fsys, dir)
	if err != nil {
		return nil, fmt.Errorf("open replica in %s: %w", dir, err)
	}
	return r, nil
}

func open(fsys vfs.FS, dir string) (*Store, error) {
	if err := demandReplica(fsys, dir); err != nil {
		return nil, err
	}
	lock, err := takeLock(fsys, dir)
	if err != nil {
		return nil, err
	}
	return openLocked(fsys, dir, lock)
}

// openLocked loads a store, which takes over lock. It closes lock on failure.
func openLocked(fsys vfs.FS, dir string, lock io.Closer) (*Store, error) {
	path := filepath.Join(dir, metaName)
	meta, err := openMetadata(path)
	if err != nil {
		return nil, errors.Join(confirmDamage(path, err), lock.Close())
	}
	r := assemble(fsys, dir, lock, meta)
	err = confirmDamage(path, r.load())
	if err == nil {
		err = r.notes.load()
	}
	if err == nil {
		err = r.files.tidy(r.layers.byID)
	}
	if err != nil {
		return nil, errors.Join(err, r.closeFiles())
	}
	return r, nil
}

// load reads the metadata into memory and opens the layers.
func (r *Store) load() error {
	return r.meta.view(func(tx *bbolt.Tx) error {
		s, err := r.progress.load(tx)
		if err != nil {
			return err
		}
		if err := r.operations.load(tx, s.operations); err != nil {
			return err
		}
		if err := r.catalogue.load(tx, s); err != nil {
			return err
		}
		if err := r.layers.loadObjects(tx, s.objects); err != nil {
			return err
		}
		if err := errors.Join(r.trash.load(tx), r.jobs.load(tx), r.past.load(tx, s), r.clients.load(tx)); err != nil {
			return err
		}
		if err := r.catalogue.loadAside(tx); err != nil {
			return err
		}
		if err := r.failed.load(tx); err != nil {
			return err
		}
		r.catalogue.setAsideFailed(r.failed.unsaved)
		return nil
	})
}

// Close closes the store and releases its lock. It takes no checkpoint, so messages applied since the last one must be
// applied again.
func (r *Store) Close() error {
	r.core.checkpointing.Lock()
	defer r.core.checkpointing.Unlock()
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	if errors.Is(r.core.usable(), ErrClosed) {
		return nil
	}
	r.failed.noteRefused()
	r.core.mu.Lock()
	r.core.failure = fmt.Errorf("replica of %v: %w", r.progress.identity.Name, ErrClosed)
	r.core.mu.Unlock()
	if err := r.closeFiles(); err != nil {
		return fmt.Errorf("close replica in %s: %w", r.dir, err)
	}
	return nil
}

func (r *Store) closeFiles() error {
	return errors.Join(r.layers.close(), r.notes.close(), r.meta.close(), r.lock.Close())
}

// Destroy removes a store and everything in its folder, and completes a removal that a crash interrupted. It fails with
// [ErrNotFound] if there is no folder, and with [vfs.ErrLocked] if the store is in use.
func Destroy(fsys vfs.FS, dir string) error {
	lock, err := takeLock(fsys, dir)
	if err != nil {
		return fmt.Errorf("destroy replica in %s: %w", dir, err)
	}
	if err := errors.Join(erase(fsys, dir), lock.Close()); err != nil {
		return fmt.Errorf("destroy replica in %s: %w", dir, err)
	}
	return nil
}

func erase(fsys vfs.FS, dir string) error {
	if err := wipe(fsys, dir); err != nil {
		return err
	}
	if err := fsys.RemoveAll(dir); err != nil {
		return err
	}
	return fsys.SyncDir(filepath.Dir(dir))
}
