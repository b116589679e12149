package bucket

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/feature/backup/repo"
)

const (
	// callsMax bounds the threads that a hung mount can hold.
	callsMax = 32
	// syncFactor is how much longer than [Timeouts].Stall a call may take. Its progress cannot be seen, and the sync of a
	// busy disk is slow.
	syncFactor = 4
)

// folder stores each object as a file. Only Prepare creates the root and its folder of keys, so that a backup does not
// fill the disk below a volume that is not mounted.
type folder struct {
	root    string
	timeout time.Duration
	calls   chan struct{}
	pin     *pin // nil: it uses whatever is at root
}

func newFolder(root string, stall time.Duration) *folder {
	return &folder{root: root, timeout: syncFactor * stall, calls: make(chan struct{}, callsMax)}
}

// call runs a filesystem operation in a goroutine, and returns its result. It stops waiting after f.timeout or when ctx
// ends, because the operation may hang, as on a network mount whose server is gone. The slots of f.calls bound how many
// operations can hang at once.
func call[T any](ctx context.Context, f *folder, work func() (T, error)) (none T, _ error) {
	if err := ctx.Err(); err != nil {
		return none, err
	}
	timer := time.NewTimer(f.timeout)
	defer timer.Stop()
	var result T
	done := make(chan error, 1)
	slots := f.calls
	for {
		select {
		case slots <- struct{}{}:
			slots = nil // work starts only once: a send on a nil channel is never ready
			go func() {
				var err error
				result, err = inPlace(f, work)
				<-f.calls
				done <- err
			}()
		case err := <-done:
			return result, classify(err)
		case <-timer.C:
			return none, fault.New(fault.Timeout, "the folder %s has not answered for %s", f.root, f.timeout)
		case <-ctx.Done():
			return none, ctx.Err()
		}
	}
}

func (f *folder) do(ctx context.Context, work func() error) error {
	_, err := call(ctx, f, func() (struct{}, error) { return struct{}{}, work() })
	return err
}

// classify gives a fault code to the errors of a filesystem that is full or refuses access.
func classify(err error) error {
	switch {
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return fault.New(fault.NoSpace, "%w", err)
	case errors.Is(err, fs.ErrPermission), errors.Is(err, syscall.EROFS):
		return fault.New(fault.Denied, "%w", err)
	}
	return err
}

func (f *folder) path(name string) string { return filepath.Join(f.root, name) }

// checkPresent returns an error if the whole repository is gone, as when its volume is not mounted. It is called when
// the object name was not found. It looks for the folder of keys, because the root may exist as an empty mount point.
// It skips the check if name is itself a key, because finding no keys is how a caller learns that there is no
// repository yet.
func (f *folder) checkPresent(name string) error {
	if strings.HasPrefix(name, keysFolder) {
		return nil
	}
	_, err := os.Stat(f.path(keysFolder))
	if errors.Is(err, fs.ErrNotExist) {
		return f.goneError()
	}
	return err
}

// Filesystem returns the filesystem that the folder is on, so that a node can tell whether backups take space from its
// images or journals.
func (f *folder) Filesystem(ctx context.Context) (diskspace.Filesystem, error) {
	return call(ctx, f, func() (diskspace.Filesystem, error) { return diskspace.FilesystemOf(f.root) })
}

// Prepare implements [repo.Storage].
func (f *folder) Prepare(ctx context.Context) error {
	return f.do(ctx, func() error { return makeFolder(f.path(keysFolder)) })
}

// makeFolder durably creates a folder, with its parents.
func makeFolder(dir string) error {
	err := os.Mkdir(dir, 0o700)
	if errors.Is(err, fs.ErrNotExist) {
		if err = makeFolder(filepath.Dir(dir)); err == nil {
			err = os.Mkdir(dir, 0o700)
		}
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return vfs.OS().SyncDir(filepath.Dir(dir))
}

// inFolder calls create, which makes a file in dir, and calls it again after making dir if that is missing.
func (f *folder) inFolder(dir string, create func() error) error {
	if err := create(); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := f.checkPresent(dir); err != nil {
		return err
	}
	if err := makeFolder(f.path(dir)); err != nil {
		return err
	}
	return create()
}

// Put implements [repo.Storage]. It writes and syncs a temporary file, and then renames it, so that the object appears
// whole or not at all.
func (f *folder) Put(ctx context.Context, name string, data []byte) error {
	dir, base := path.Split(name)
	return f.do(ctx, func() error {
		var temp *os.File
		err := f.inFolder(repo.TempFolder, func() (err error) {
			// The temporary file needs a random suffix, because objects in different folders can have the same base name.
			// A backup's head and the note that discards it are an example.
			temp, err = os.CreateTemp(f.path(repo.TempFolder), base+".*")
			return err
		})
		if err != nil {
			return err
		}
		// After this check the file is known to be at the right place, and at any other the rename does not find it.
		if err = cmp.Or(writeAndClose(temp, data), f.checkPlace()); err == nil {
			err = f.inFolder(dir, func() error { return os.Rename(temp.Name(), f.path(name)) })
		}
		if err != nil {
			_ = os.Remove(temp.Name()) // if this fails, a prune deletes the file
			return err
		}
		return vfs.OS().SyncDir(f.path(dir))
	})
}

func writeAndClose(file *os.File, data []byte) error {
	_, err := file.Write(data)
	if err == nil {
		err = file.Sync()
	}
	return errors.Join(err, file.Close())
}

// Get implements [repo.Storage].
func (f *folder) Get(ctx context.Context, name string, limit int) ([]byte, error) {
	return call(ctx, f, func() ([]byte, error) {
		file, err := os.Open(f.path(name))
		if errors.Is(err, fs.ErrNotExist) {
			return nil, cmp.Or(f.checkPresent(name), err)
		} else if err != nil {
			return nil, err
		}
		defer file.Close()
		info, err := file.Stat()
		if err != nil {
			return nil, err
		}
		data := make([]byte, min(info.Size(), int64(limit)))
		_, err = io.ReadFull(file, data)
		return data, err
	})
}

// List implements [repo.Storage].
func (f *folder) List(ctx context.Context, prefix string, each func(string)) error {
	dir, begins := path.Split(prefix)
	found, err := call(ctx, f, func() (found []string, err error) {
		file, err := os.Open(f.path(dir))
		if errors.Is(err, fs.ErrNotExist) {
			return nil, f.checkPresent(prefix)
		} else if err != nil {
			return nil, err
		}
		defer file.Close()
		for {
			some, err := file.Readdirnames(1024)
			if errors.Is(err, io.EOF) {
				return found, nil
			} else if err != nil {
				return nil, err
			}
			for _, name := range some {
				if strings.HasPrefix(name, begins) {
					found = append(found, name)
				}
			}
		}
	})
	for _, name := range found {
		each(dir + name)
	}
	return err
}

// Delete implements [repo.Storage]. It syncs the deletion. Otherwise a power failure could bring back a removed backup
// after its chunks have been pruned.
func (f *folder) Delete(ctx context.Context, name string) error {
	return f.do(ctx, func() error {
		err := f.remove(name)
		if errors.Is(err, fs.ErrNotExist) {
			return f.checkPresent(name)
		}
		return err
	})
}

// remove deletes a file through its open folder, so that a swap after the check cannot lead it to another disk.
func (f *folder) remove(name string) error {
	dir, err := os.OpenRoot(f.path(path.Dir(name)))
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := f.checkPlace(); err != nil {
		return err
	}
	if err := dir.Remove(path.Base(name)); err != nil {
		return fmt.Errorf("%s: %w", dir.Name(), err)
	}
	return vfs.OS().SyncDir(dir.Name())
}
