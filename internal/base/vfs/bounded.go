package vfs

import (
	"fmt"
	"io/fs"
	"sync"
	"sync/atomic"
	"syscall"
)

// Bounded is a filesystem that keeps a bounded number of its files open in the operating
// system, however many its users have open. The others are opened again by name when they are
// used, so nobody may rename them meanwhile.
//
// A file is closed only when nobody uses it, and when everything that was written to it was
// synced by the same handle: another one may never hear that a page could not be written.
// Where that sync fails, the file stays open, and its next Sync returns the error. While all
// are in use there may be more than the bound.
type Bounded struct {
	FS
	most int

	mu   sync.Mutex     // taken after that of a file
	open []*boundedFile // that have a handle; guarded by mu
	hand int            // where the search for one to close goes on; guarded by mu
}

// NewBounded wraps a filesystem; most is how many files stay open.
func NewBounded(fsys FS, most int) *Bounded { return &Bounded{FS: fsys, most: max(1, most)} }

// OpenFilesMax returns how many files of replicas may be open: a quarter of what the process
// may have, which the Go runtime has raised as far as it can.
func OpenFilesMax() int {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return 256
	}
	return int(min(limit.Cur, 1<<20) / 4)
}

// Open implements [FS].
func (b *Bounded) Open(name string) (File, error) { return b.add(name, b.FS.Open, 0) }

// Create implements [FS]. A file that is new has to be synced, though it is empty.
func (b *Bounded) Create(name string) (File, error) { return b.add(name, b.FS.Create, 1) }

func (b *Bounded) add(name string, open func(string) (File, error), written uint64) (File, error) {
	f := &boundedFile{fs: b, name: name}
	f.written.Store(written)
	if err := f.open(open); err != nil {
		return nil, err
	}
	return f, nil
}

// boundedFile is a file that is open for its user, and perhaps for the operating system.
type boundedFile struct {
	fs   *Bounded
	name string
	used atomic.Bool // since it was last looked at for one to close

	// mu is held for reading while the handle is used, and for writing while it is opened or
	// closed.
	mu     sync.RWMutex
	handle File // nil: there is none, and nothing to be synced
	closed bool // by the user
	at     int  // its place in fs.open

	// written counts the changes that have ended, synced how many had when the last good sync
	// began.
	written, synced atomic.Uint64
	failed          atomic.Pointer[error] // of a sync; it stays
}

// open gives the file a handle, unless it has one.
func (f *boundedFile) open(open func(string) (File, error)) error {
	f.fs.makeRoom()
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case f.closed:
		return fmt.Errorf("%s: %w", f.name, fs.ErrClosed)
	case f.handle != nil:
		return nil
	}
	handle, err := open(f.name)
	for isScarce(err) && f.fs.closeOne() {
		handle, err = open(f.name)
	}
	if err != nil {
		return err
	}
	f.handle = handle
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	f.at = len(f.fs.open)
	f.fs.open = append(f.fs.open, f)
	return nil
}

// makeRoom closes files until there is room for another, as far as they are not in use.
func (b *Bounded) makeRoom() {
	for {
		b.mu.Lock()
		full := len(b.open) >= b.most
		b.mu.Unlock()
		if !full || !b.closeOne() {
			return
		}
	}
}

// closeTries is how many files may turn out to be in use before more than the bound are open.
const closeTries = 8

// closeOne closes a file that nobody has used for a while, if there is one that can be.
func (b *Bounded) closeOne() bool {
	for range closeTries {
		f := b.idle()
		if f == nil {
			return false
		}
		if f.release() {
			return true
		}
	}
	return false
}

// idle returns a file that may be closed: rather one that was not used since the last search
// came by, and rather one that need not be synced. Nil: there is none.
func (b *Bounded) idle() *boundedFile {
	b.mu.Lock()
	defer b.mu.Unlock()
	for look := range 3 * len(b.open) {
		b.hand = (b.hand + 1) % len(b.open)
		f := b.open[b.hand]
		if f.failed.Load() != nil || f.used.Swap(false) || f.unsynced() && look < 2*len(b.open) {
			continue
		}
		if f.mu.TryLock() { // nobody reads it: one slow reader would have the same file come up each time
			f.mu.Unlock()
			return f
		}
	}
	return nil
}

// release closes the handle, after a sync if need be, unless the file is used meanwhile.
func (f *boundedFile) release() (done bool) {
	if f.unsynced() && f.Sync() != nil {
		return false
	}
	if !f.mu.TryLock() {
		return false
	}
	defer f.mu.Unlock()
	if f.handle == nil || f.unsynced() || f.failed.Load() != nil {
		return false
	}
	_ = f.drop() // everything is synced: the error can be about nothing that matters
	return true
}

// drop closes the handle. f.mu is held for writing.
func (f *boundedFile) drop() error {
	if f.handle == nil {
		return nil
	}
	b := f.fs
	b.mu.Lock()
	last := b.open[len(b.open)-1]
	b.open[f.at], last.at = last, f.at
	b.open[len(b.open)-1] = nil
	b.open = b.open[:len(b.open)-1]
	b.mu.Unlock()
	handle := f.handle
	f.handle = nil
	return handle.Close()
}

func (f *boundedFile) unsynced() bool { return f.written.Load() != f.synced.Load() }

// sync syncs by the handle, which is there.
func (f *boundedFile) sync() error {
	written := f.written.Load()
	if err := f.outcome(f.handle.Sync()); err != nil {
		return err
	}
	f.synced.Store(written)
	return nil
}

// outcome keeps the first error of a sync, and returns it ever after.
func (f *boundedFile) outcome(err error) error {
	if err != nil {
		f.failed.CompareAndSwap(nil, &err)
	}
	if failed := f.failed.Load(); failed != nil {
		return *failed
	}
	return nil
}

// use returns the handle, which stays until f.mu is unlocked for reading.
func (f *boundedFile) use() (File, error) {
	for {
		f.mu.RLock()
		if f.handle != nil {
			if !f.used.Load() {
				f.used.Store(true)
			}
			return f.handle, nil
		}
		f.mu.RUnlock()
		if err := f.open(f.fs.FS.Open); err != nil {
			return nil, err
		}
	}
}

// change makes a change by the handle.
func (f *boundedFile) change(do func(File) error) error {
	handle, err := f.use()
	if err != nil {
		return err
	}
	defer f.mu.RUnlock()
	defer f.written.Add(1)
	return do(handle)
}

// ReadAt implements [File].
func (f *boundedFile) ReadAt(p []byte, off int64) (int, error) {
	handle, err := f.use()
	if err != nil {
		return 0, err
	}
	defer f.mu.RUnlock()
	return handle.ReadAt(p, off)
}

// WriteAt implements [File].
func (f *boundedFile) WriteAt(p []byte, off int64) (int, error) {
	handle, err := f.use()
	if err != nil {
		return 0, err
	}
	defer f.mu.RUnlock()
	defer f.written.Add(1)
	return handle.WriteAt(p, off)
}

// WriteVector implements [File].
func (f *boundedFile) WriteVector(pieces [][]byte, off int64) error {
	return f.change(func(handle File) error { return handle.WriteVector(pieces, off) })
}

// Truncate implements [File].
func (f *boundedFile) Truncate(size int64) error {
	return f.change(func(handle File) error { return handle.Truncate(size) })
}

// PunchHole implements [File].
func (f *boundedFile) PunchHole(off, length int64) error {
	return f.change(func(handle File) error { return handle.PunchHole(off, length) })
}

// ZeroRange implements [File].
func (f *boundedFile) ZeroRange(off, length int64) error {
	return f.change(func(handle File) error { return handle.ZeroRange(off, length) })
}

// Size implements [File].
func (f *boundedFile) Size() (int64, error) {
	handle, err := f.use()
	if err != nil {
		return 0, err
	}
	defer f.mu.RUnlock()
	return handle.Size()
}

// StartWriteback implements [File].
func (f *boundedFile) StartWriteback(off, length int64) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	if f.handle != nil {
		f.handle.StartWriteback(off, length)
	}
}

// AwaitWriteback implements [File].
func (f *boundedFile) AwaitWriteback(off, length int64) error {
	f.mu.RLock()
	defer f.mu.RUnlock()
	if f.handle == nil {
		return f.outcome(nil)
	}
	return f.outcome(f.handle.AwaitWriteback(off, length))
}

// Sync implements [File].
func (f *boundedFile) Sync() error {
	f.mu.RLock()
	defer f.mu.RUnlock()
	if f.handle == nil {
		return f.outcome(nil)
	}
	return f.sync()
}

// Close implements [File].
func (f *boundedFile) Close() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return fmt.Errorf("%s: %w", f.name, fs.ErrClosed)
	}
	f.closed = true
	return f.drop()
}
