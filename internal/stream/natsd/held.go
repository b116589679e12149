package natsd

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// What Linux tells of a page that it could not write, and has perhaps dropped: fsync returns
// the error once by each file that was open when it happened. One that is opened later hears
// of it only if nobody has by then (errseq_t, Documentation/core-api/errseq.rst). The server
// syncs its blocks too, by a timer, so a block that is opened anew for each sync might never
// tell us. Therefore the newest block of a stream, which alone grows, stays open from one sync
// to the next, and is closed only after it was synced: when there is a newer one, or when the
// stream has been idle as long as after which the server closes it. What was written between
// two syncs to a block that is not open yet was told to somebody else only if the server's
// timer ran out in these milliseconds; the server takes nothing more for the stream then.
//
// A folder's names are in the file system's journal, of which a failure lasts until the file
// system is mounted again: it is opened when it is synced.

// heldTime is how long a stream's newest block stays open without a sync.
const heldTime = 30 * time.Second

// held are open files of a stream, with the means to sync them.
type held struct {
	fsync func(*os.File) error
	files map[string]*os.File
	// failed is the first error of an fsync. It stays: what the kernel could not write it
	// may have dropped, and a second fsync would succeed without it. Only a restart, which
	// reads back what is on the disk, tells what is there.
	failed error
}

// open returns the file that has a name now: the one that was opened before, unless another
// has taken its place, which replaced says.
func (h *held) open(name string) (file *os.File, replaced bool, err error) {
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
func (h *held) sync(file *os.File) error {
	if h.failed == nil {
		if err := h.fsync(file); err != nil {
			h.failed = fmt.Errorf("sync %s: %w", filepath.Base(file.Name()), err)
		}
	}
	return h.failed
}

// syncName syncs a file or folder that need not stay open.
func (h *held) syncName(name string) error { return syncName(h.sync, name) }

func syncName(fsync func(*os.File) error, name string) error {
	file, err := os.Open(name)
	if err != nil {
		return fmt.Errorf("open to sync: %w", err)
	}
	return errors.Join(fsync(file), file.Close())
}

// close closes a file that was synced, or is nobody's any more.
func (h *held) close(name string) {
	if file := h.files[name]; file != nil {
		_ = file.Close() // it was opened to be read
		delete(h.files, name)
	}
}

// exists reports whether there is a file: an error is no answer.
func exists(name string) (bool, error) {
	_, err := os.Lstat(name)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}
