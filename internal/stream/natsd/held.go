package natsd

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// How Linux reports a page that it could not write, and may have dropped: fsync returns the error once for each file
// that was open at the time. A file that is opened later gets the error only if no other has by then (errseq_t,
// Documentation/core-api/errseq.rst). The server also syncs its blocks, on a timer, so a block that is reopened for
// each sync might never report the error to us. Therefore the newest block of a stream, the only one that grows, stays
// open from one sync to the next. It is closed only after a sync: when there is a newer block, or when the stream has
// been idle for as long as the server waits before it closes the block. For data written between two syncs to a block
// that is not open yet, the error goes to the server instead only if its timer fired in those milliseconds, and the
// server then accepts nothing more for the stream.
//
// A folder's names are in the file system's journal, whose failure lasts until the next mount. So a folder is opened
// only for its sync.

// idleFileTimeout is how long a stream's newest block stays open without a sync.
const idleFileTimeout = 30 * time.Second

// openFiles keeps files of a stream open between syncs.
type openFiles struct {
	fsync func(*os.File) error
	files map[string]*os.File
	// failed is the first error of an fsync. It is permanent: the kernel may have dropped the pages that it could not
	// write, and a second fsync would succeed without them. Only a restart, which reads back the disk, shows what is
	// stored.
	failed error
}

// open returns the file that currently has a name. That is the one already open, unless another has replaced it.
func (h *openFiles) open(name string) (file *os.File, replaced bool, err error) {
	if file = h.files[name]; file != nil {
		now, err := os.Lstat(name)
		if err != nil {
			return nil, false, err
		}
		before, err := file.Stat()
		if err != nil {
			return nil, false, err
		}
		if os.SameFile(before, now) {
			return file, false, nil
		}
		h.close(name)
		replaced = true
	}
	if file, err = os.Open(name); err != nil {
		return nil, replaced, fmt.Errorf("open to sync: %w", err)
	}
	if h.files == nil {
		h.files = map[string]*os.File{}
	}
	h.files[name] = file
	return file, replaced, nil
}

// sync syncs an open file.
func (h *openFiles) sync(file *os.File) error {
	if h.failed == nil {
		if err := h.fsync(file); err != nil {
			h.failed = fmt.Errorf("sync %s: %w", filepath.Base(file.Name()), err)
		}
	}
	return h.failed
}

// syncName syncs a file or folder that need not stay open.
func (h *openFiles) syncName(name string) error { return syncName(h.sync, name) }

func syncName(fsync func(*os.File) error, name string) error {
	file, err := os.Open(name)
	if err != nil {
		return fmt.Errorf("open to sync: %w", err)
	}
	return errors.Join(fsync(file), file.Close())
}

// close closes a file that was synced or unlinked.
func (h *openFiles) close(name string) {
	if file := h.files[name]; file != nil {
		_ = file.Close() // it was opened read-only
		delete(h.files, name)
	}
}

// exists reports whether a file exists, or an error if that cannot be determined.
func exists(name string) (bool, error) {
	_, err := os.Lstat(name)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}
