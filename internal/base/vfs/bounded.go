package vfs

import (
	"fmt"
	"io/fs"
	"sync"
	"sync/atomic"
	"syscall"
)

// Bounded is a filesystem that limits the number of open file descriptors, however many files its callers have open.
// The other files are reopened by name on use, so they must not be renamed meanwhile. If another file has taken the name,
// the use fails with [ErrGone].
//
// A descriptor is closed only while it is not in use, and after all writes through it were synced through it: another
// descriptor might never see a writeback error. If that sync fails, the file stays open, and its next Sync returns the
// error. Nor is the descriptor of a [Detached] file closed, because it is all that is left of it. While all descriptors
// are in use, the limit may be exceeded.
type Bounded struct {
	FS
	openMax int

	mu   sync.Mutex     // taken after that of a file
	open []*boundedFile // that have a handle; guarded by mu
	hand int            // the clock hand of the search for a file to close; guarded by mu

	holders map[fileID]int // how many of open have each file; guarded by mu
}

// NewBounded wraps a filesystem; most is how many files stay open.
func NewBounded(fsys FS, most int) *Bounded {
	return &Bounded{FS: fsys, openMax: max(1, most), holders: map[fileID]int{}}
}

// OpenFilesMax returns how many files the stores of a process may keep open: a quarter of the process's limit, which
// the Go runtime has raised as far as it can.
func OpenFilesMax() int {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return 256
	}
	return int(min(limit.Cur, 1<<20) / 4)
}

// Open implements [FS].
func (b *Bounded) Open(name string) (File, error) { return b.add(name, b.FS.Open, 0) }

// Create implements [FS]. A new file counts as unsynced, although it is empty.
func (b *Bounded) Create(name string) (File, error) { return b.add(name, b.FS.Create, 1) }

// add opens or creates a file by calling open, and wraps it so that its descriptor can be closed while it is idle.
// written is the file's initial count of changes: 1 marks the file as needing a sync, and 0 as synced.
func (b *Bounded) add(name string, open func(string) (File, error), written uint64) (File, error) {
	f := &boundedFile{fs: b, name: name}
	f.written.Store(written)
	if err := f.open(open); err != nil {
		return nil, err
	}
	return f, nil
}

// boundedFile is a file that its caller has open, with or without a descriptor.
type boundedFile struct {
	fs   *Bounded
	name string
	used atomic.Bool // since the clock hand last passed it

	tracker *Tracker // nil if it is not tracked; set before the file is used

	// mu is held for reading while the handle is used, and for writing while it is opened or
	// closed.
	mu     sync.RWMutex
	handle File   // nil: there is no descriptor, and nothing to sync
	id     fileID // of the last handle
	closed bool   // by the user
	index  int    // its index in fs.open

	// written counts the completed changes. synced is the value that it had when the last successful sync began.
	written, synced atomic.Uint64
	failed          atomic.Pointer[error] // the first sync error; it is never cleared
}

// open gives the file a descriptor (its handle) by calling the function open, unless the file has one. To stay within
// the limit of open descriptors, it first closes those of idle files. If the file was open before and its name now
// leads to a different file, open returns [ErrGone].
func (f *boundedFile) open(open func(string) (File, error)) error {
	f.fs.evict()
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case f.closed:
		return fmt.Errorf("%s: %w", f.name, fs.ErrClosed)
	case f.handle != nil:
		return nil
	}

	handle, err := open(f.name)
	for isTooManyFiles(err) && f.fs.closeOne() {
		handle, err = open(f.name)
	}
	if err != nil {
		return err
	}
	id := idOf(handle)
	if f.id.differs(id) {
		_ = handle.Close() // it was not used
		return fmt.Errorf("%s: %w", f.name, ErrGone)
	}

	f.handle = handle
	f.id = id
	f.fs.countHolder(f.id, 1)
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	f.index = len(f.fs.open)
	f.fs.open = append(f.fs.open, f)
	return nil
}

// evict closes the descriptors of idle files until the number of open descriptors is below the limit, or until no more
// can be closed.
func (b *Bounded) evict() {
	for {
		b.mu.Lock()
		full := len(b.open) >= b.openMax
		b.mu.Unlock()
		if !full || !b.closeOne() {
			return
		}
	}
}

// closeTries is how many candidates may turn out to be in use before the limit is exceeded.
const closeTries = 8

// closeOne closes the descriptor of one file that was not used recently, and reports whether it has closed one. That
// file is reopened at its next use.
func (b *Bounded) closeOne() bool {
	for range closeTries {
		f := b.nextVictim()
		if f == nil {
			return false
		}
		if f.tryRelease() {
			return true
		}
	}
	return false
}

// nextVictim chooses an idle file whose descriptor may be closed, or returns nil if it finds none. It uses the clock
// algorithm: b.hand cycles through the open files, and a file that was used since the hand last passed it is spared
// once. A file with unsynced writes is chosen only in the third lap, because it must be synced first. A file whose sync
// has failed is never chosen.
func (b *Bounded) nextVictim() *boundedFile {
	b.mu.Lock()
	defer b.mu.Unlock()
	for step := range 3 * len(b.open) {
		b.hand = (b.hand + 1) % len(b.open)
		f := b.open[b.hand]
		if f.failed.Load() != nil {
			continue
		}
		if recentlyUsed := f.used.Swap(false); recentlyUsed {
			continue
		}
		if lastLap := step >= 2*len(b.open); f.unsynced() && !lastLap {
			continue
		}
		if f.mu.TryLock() { // skip files in use: otherwise one slow reader would make the same file come up each time
			f.mu.Unlock()
			return f
		}
	}
	return nil
}

// tryRelease closes the file's descriptor, after a sync if the file has unsynced writes, and reports whether it has
// done so. The descriptor stays open if the file is in use, or if a sync has failed. It also stays open if the file was
// deleted or replaced, or is being restored after that, because the file could not be reopened by its name.
func (f *boundedFile) tryRelease() (done bool) {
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
	if _, rewriting := f.handle.(*mirror); rewriting || Detached(f.name, f.handle) {
		return false
	}
	_ = f.drop() // everything is synced, so an error loses no data
	return true
}

// drop closes the file's descriptor, if it has one, and removes the file from the list of files with a descriptor. It
// does not sync. The caller holds f.mu for writing.
func (f *boundedFile) drop() error {
	if f.handle == nil {
		return nil
	}

	// The last of the open files takes this one's place in the list.
	b := f.fs
	b.countHolder(f.id, -1)
	b.mu.Lock()
	last := b.open[len(b.open)-1]
	b.open[f.index] = last
	last.index = f.index
	b.open[len(b.open)-1] = nil
	b.open = b.open[:len(b.open)-1]
	b.mu.Unlock()

	handle := f.handle
	f.handle = nil
	return handle.Close()
}

func (f *boundedFile) unsynced() bool { return f.written.Load() != f.synced.Load() }

// sync syncs the file, and records that the changes which were complete before the call are durable. Once a sync has
// failed, every later sync returns that error. The caller holds f.mu, and the file must have a descriptor.
func (f *boundedFile) sync() error {
	written := f.written.Load()
	if err := f.stickyError(f.handle.Sync()); err != nil {
		return err
	}
	f.synced.Store(written)
	return nil
}

// stickyError records err if it is the first sync error, and returns the recorded error, or nil.
func (f *boundedFile) stickyError(err error) error {
	if err != nil {
		f.failed.CompareAndSwap(nil, &err)
	}
	if failed := f.failed.Load(); failed != nil {
		return *failed
	}
	return nil
}

// lockHandle returns the handle, reopened if necessary, with f.mu locked for reading. The caller must unlock it, unless
// there is an error.
func (f *boundedFile) lockHandle() (File, error) {
	for {
		f.mu.RLock()
		if f.handle != nil {
			f.markUsed()
			return f.handle, nil
		}
		f.mu.RUnlock()
		if err := f.open(f.fs.FS.Open); err != nil {
			return nil, err
		}
	}
}

// markUsed sets used. It looks first, because concurrent readers would otherwise contend for the flag.
func (f *boundedFile) markUsed() {
	if !f.used.Load() {
		f.used.Store(true)
	}
}

// change calls do to modify the file, after it has reopened the file's descriptor if necessary. It counts the change
// even if do fails, so that the descriptor is not closed to make room for another before the file is synced.
func (f *boundedFile) change(do func(File) error) error {
	handle, err := f.lockHandle()
	if err != nil {
		return err
	}
	defer f.mu.RUnlock()
	defer f.written.Add(1)
	return do(handle)
}

// ReadAt implements [File].
func (f *boundedFile) ReadAt(p []byte, off int64) (int, error) {
	handle, err := f.lockHandle()
	if err != nil {
		return 0, err
	}
	defer f.mu.RUnlock()
	return handle.ReadAt(p, off)
}

// WriteAt implements [File].
func (f *boundedFile) WriteAt(p []byte, off int64) (int, error) {
	handle, err := f.lockHandle()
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
	handle, err := f.lockHandle()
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

// AwaitWriteback waits for the running writeback of a range. Its error counts as a failed sync, which all later syncs
// return too. A file without a descriptor was synced before the descriptor was closed, so there is nothing to wait for.
func (f *boundedFile) AwaitWriteback(off, length int64) error {
	f.mu.RLock()
	defer f.mu.RUnlock()
	if f.handle == nil {
		return f.stickyError(nil)
	}
	return f.stickyError(f.handle.AwaitWriteback(off, length))
}

// Sync makes the file's writes durable. Once a sync has failed, every later call returns that error. A file without a
// descriptor was synced before the descriptor was closed, so it is not reopened.
func (f *boundedFile) Sync() error {
	f.mu.RLock()
	defer f.mu.RUnlock()
	if f.handle == nil {
		return f.stickyError(nil)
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
	f.tracker.forget(f)
	return f.drop()
}
