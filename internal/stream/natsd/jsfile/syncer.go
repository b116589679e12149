package jsfile

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
)

const (
	shortageTimeout    = 20 * time.Second // how long a sync waits for file descriptors or memory
	shortageRetryDelay = 20 * time.Millisecond
)

// retryOnShortage calls sync, and retries for up to shortageTimeout while it fails for lack of file descriptors or
// memory. Such a failure loses no data. But the callers that wait for a sync treat any error as permanent, so they
// should not see this one.
func retryOnShortage(ctx context.Context, sync func() error) error {
	for began := time.Now(); ; {
		err := sync()
		scarce := errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) || errors.Is(err, syscall.ENOMEM)
		if !scarce || time.Since(began) > shortageTimeout {
			return err
		}
		if !wait.Sleep(ctx, shortageRetryDelay) {
			return errors.Join(ctx.Err(), err)
		}
	}
}

// Syncer syncs the block files of a running single server. It is safe for concurrent use.
type Syncer struct {
	store         Store
	mu            sync.Mutex
	open          map[string]*blockFiles
	lastIdleCheck time.Time    // when closeIdle last ran
	surviving     int          // how many streams dropDeleted last left in open
	pinned        atomic.Int32 // files that [Syncer.PinOldest] holds open
}

// NewSyncer returns the Syncer of a store.
func NewSyncer(s Store) *Syncer { return &Syncer{store: s, open: map[string]*blockFiles{}} }

// Sync returns when every message that the server has written to a stream's blocks survives power loss.
func (s *Syncer) Sync(ctx context.Context, stream string) error {
	s.closeIdle(time.Now())
	return retryOnShortage(ctx, s.stream(stream).sync)
}

// SyncPurged syncs the blocks of a stream that a purge may have rewritten.
func (s *Syncer) SyncPurged(ctx context.Context, stream string) error {
	return retryOnShortage(ctx, s.stream(stream).syncPurged)
}

// SyncFolders syncs the folders from that of the streams up to the parent of Store.Dir, which the first start creates.
func (s *Syncer) SyncFolders() error {
	dir := filepath.Clean(s.store.Dir)
	streams := StreamsFolder(s.store.Dir)
	return s.store.Sync(streams, filepath.Dir(streams), StoreFolder(dir), dir, filepath.Dir(dir))
}

// closeIdle closes the files of the streams that have not been synced for idleFileTimeout. It is called at every sync,
// so it does that work at most twice per idleFileTimeout.
func (s *Syncer) closeIdle(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if now.Sub(s.lastIdleCheck) < idleFileTimeout/2 {
		return
	}
	s.lastIdleCheck = now
	for _, b := range s.open {
		if b.mu.TryLock() { // otherwise it is not idle
			b.closeIdle(now)
			b.mu.Unlock()
		}
	}
}

// stream returns the state with which a stream's block files are synced, and creates that state at the first use. The
// stream need not exist.
func (s *Syncer) stream(name string) *blockFiles {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := s.open[name]
	if b == nil {
		b = &blockFiles{
			blockFolder: blocksOf(StreamFolder(s.store.Dir, name)),
			handles:     openFiles{fsync: s.store.Fsync},
			rewritten:   name == events.StreamPositions,
		}
		if events.TakesWrites(name) {
			b.marker = syncMarker{file: filepath.Join(s.store.Dir, markerFolder, name), fsync: b.handles.sync}
		}
		if _, err := os.Stat(b.dir); err == nil { // only streams that exist take memory
			s.dropDeleted()
			s.open[name] = b
		}
	}
	return b
}

// dropDeletedMin is how many streams must be known before dropDeleted looks for deleted ones.
const dropDeletedMin = 64

// dropDeleted forgets the streams that were deleted, and removes their sync markers. It scans only when the number of
// known streams has doubled since the last scan, so on average each new stream costs two checks. The caller holds s.mu.
func (s *Syncer) dropDeleted() {
	if len(s.open) < max(2*s.surviving, dropDeletedMin) {
		return
	}
	for name, b := range s.open {
		if b.mu.TryLock() { // otherwise it is in use
			if b.closeIfDeleted() {
				delete(s.open, name)
			}
			b.mu.Unlock()
		}
	}
	s.surviving = len(s.open)
}

// blockFiles are the files 1.blk, 2.blk, … of one stream. Messages are appended to the
// newest; an older one changes only in a purge.
type blockFiles struct {
	blockFolder
	// rewritten is set for a stream that keeps the last message of each subject: the
	// server drops messages from the middle of its blocks, so all of them may change. It
	// stays small.
	rewritten bool
	marker    syncMarker // of a journal
	mu        sync.Mutex
	handles   openFiles // the newest block, or all blocks if rewritten is set
	synced    time.Time // when the last sync succeeded; zero: the open files may need a sync
	// meta describes the stream's configuration file at the last full sync. A recreated or updated stream has another
	// file.
	meta os.FileInfo
	// newest is the block that the last sync ended with. All older ones are synced and
	// so are the names of all up to it. Zero: none yet.
	newest uint64
	size   int64 // of that block, when allocateAhead last saw it
	// begun counts the syncs, and succeeded is the number of the last one that did.
	begun     atomic.Uint64
	succeeded uint64
}

// sync makes the stream's acknowledged messages survive power loss. Only the error of an fsync is permanent: after any
// other error the next call completes the work.
func (b *blockFiles) sync() error { return b.syncAfter(b.begun.Load()) }

// syncAfter returns once a sync that began after the caller's request has succeeded, and performs that sync if
// necessary. Syncs are numbered, and begun is how many had begun at the request. So all callers that arrive during one
// sync share the next one, which matters for the streams to which all directories publish.
func (b *blockFiles) syncAfter(begun uint64) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.handles.failed != nil {
		return b.handles.failed
	}
	if b.succeeded > begun {
		return nil
	}

	number := b.begun.Add(1)
	b.synced = time.Time{}
	if err := b.syncNew(); err != nil {
		return err
	}
	b.synced = time.Now()
	b.succeeded = number
	return nil
}

// syncNew syncs the stream's block files that were written since the last sync: b.newest, with which that sync ended,
// and any later files. If it cannot tell which files have changed, it syncs all of them. The caller holds b.mu.
func (b *blockFiles) syncNew() error {
	meta, err := os.Stat(b.metaFile())
	if vfs.IgnoreMissing(err) != nil {
		return err
	}
	// A changed configuration may mean a recreated stream, which needs a full sync. But if the newest block file is still
	// open, the stream probably only got another limit. Its older files, which may be thousands, are then not synced
	// again while flushes wait.
	_, newestOpen := b.handles.files[b.path(b.newest)]
	configChanged := !sameContent(b.meta, meta)
	// b.newest is zero before the first full sync. b.rewritten marks a stream in which any block file may change.
	if b.newest == 0 || b.rewritten || (configChanged && !newestOpen) {
		return b.syncAll(meta)
	}

	// The newest block is found before anything is synced: a block changes until the next
	// one exists, so one that was synced while it was the newest must be synced again.
	newest := b.newest
	for {
		next, err := vfs.OS().Exists(b.path(newest + 1))
		if err != nil {
			return err
		}
		if !next {
			break
		}
		newest++
	}

	b.allocateAhead(newest)
	for n := b.newest; n <= newest; n++ {
		replaced, err := b.syncBlock(n)
		if replaced || errors.Is(err, fs.ErrNotExist) { // trimmed away, or all blocks were replaced
			return b.syncAll(meta)
		}
		if err != nil {
			return err
		}
	}

	if configChanged {
		return b.syncStream(meta, newest)
	}
	if newest == b.newest { // there is no new block whose name needs a sync
		return nil
	}
	if err := b.handles.syncName(b.dir); err != nil {
		return err
	}
	return b.recordNewest(newest)
}

// allocationStep is how much space a block that grows slowly gets at a time. Larger steps save no more.
const allocationStep = 64 << 10

// spaceAhead returns how many bytes to preallocate after a block file that has grown from before to size since its last
// sync. Space is allocated in steps of allocationStep. The result is the rest of the step that the file has just
// entered, if the file grows slowly enough to use that space over several syncs. Otherwise it is zero.
func spaceAhead(before, size int64) int64 {
	enteredStep := size/allocationStep > before/allocationStep
	growsSlowly := size-before <= allocationStep/2
	if !enteredStep || !growsSlowly {
		return 0
	}
	return allocationStep - size%allocationStep
}

// allocateAhead preallocates disk space after the end of block file n if that file is open and grows slowly. That makes
// its next small syncs cheaper: see [vfs.AllocateAhead].
func (b *blockFiles) allocateAhead(n uint64) {
	file := b.handles.files[b.path(n)]
	if file == nil {
		return
	}
	if info, err := file.Stat(); err == nil {
		if ahead := spaceAhead(b.size, info.Size()); ahead > 0 {
			vfs.AllocateAhead(file.Name(), info.Size(), ahead)
		}
		b.size = info.Size()
	}
}

// syncBlock syncs a block, and reports whether another file has replaced it since it was opened.
func (b *blockFiles) syncBlock(n uint64) (replaced bool, err error) {
	file, replaced, err := b.handles.open(b.path(n))
	if err != nil {
		return replaced, err
	}
	return replaced, b.handles.sync(file)
}

// recordNewest records the number of the block file with which a sync has ended. For a journal it also writes that
// number durably to the sync marker, from which a start after a power cut learns which files were never synced. It then
// closes the files that were deleted or will not change any more.
func (b *blockFiles) recordNewest(newest uint64) error {
	if b.marker.file != "" {
		if err := b.marker.write(newest); err != nil {
			return fmt.Errorf("note block %d: %w", newest, err)
		}
	}
	b.newest = newest
	for name := range b.handles.files {
		there, err := vfs.OS().Exists(name)
		deleted := err == nil && !there
		final := !b.rewritten && name != b.path(newest) // it is synced, and does not grow any more
		if deleted || final {
			b.handles.close(name)
		}
	}
	return nil
}

// closeIdle closes the files if they were not synced for a while. b.mu is held.
func (b *blockFiles) closeIdle(now time.Time) {
	if b.synced.IsZero() || now.Sub(b.synced) < idleFileTimeout {
		return
	}
	for name := range b.handles.files {
		b.handles.close(name)
	}
}

// closeIfDeleted reports whether the stream was deleted, and if so closes its files and removes its sync marker. It
// returns false for a stream whose fsync has failed, so that the caller does not forget that failure. The caller holds
// b.mu.
func (b *blockFiles) closeIfDeleted() bool {
	if there, err := vfs.OS().Exists(b.dir); there || err != nil || b.handles.failed != nil {
		return false
	}
	for name := range b.handles.files {
		b.handles.close(name)
	}
	// A caller may still have b when the stream is created again. Zero makes its next sync cover all the new files.
	b.newest = 0
	if b.marker.file != "" {
		_ = os.Remove(b.marker.file) // if this fails, the next start removes the marker
	}
	return true
}

func (b *blockFiles) metaFile() string { return filepath.Join(filepath.Dir(b.dir), configFile) }

// sameContent reports whether a and b describe the same file, with the same modification time.
func sameContent(a, b os.FileInfo) bool {
	return a != nil && b != nil && os.SameFile(a, b) && a.ModTime().Equal(b.ModTime())
}

// syncAll syncs every block file of the stream, its configuration, and its folders. meta is the file info of the
// configuration from before the sync, by which the next sync detects a change.
func (b *blockFiles) syncAll(meta os.FileInfo) error {
	// Zero forces the next sync to be full too if this one fails. That sync could not detect the need itself, because a
	// replaced block file is noticed only once.
	b.newest = 0
	blocks, err := b.list()
	if err != nil {
		return err
	}
	var newest uint64
	for _, n := range blocks {
		if _, err := b.syncBlock(n); vfs.IgnoreMissing(err) != nil {
			return err
		}
		if !b.rewritten { // close the previous file, because a long journal has more files than a process may open
			b.handles.close(b.path(newest))
		}
		newest = n
	}
	return b.syncStream(meta, newest)
}

// syncStream completes a sync of a stream whose block files the caller has synced up to the number newest. It syncs the
// stream's configuration files and folders, and records newest. meta is the file info of the configuration from before
// the sync.
func (b *blockFiles) syncStream(meta os.FileInfo, newest uint64) error {
	stream := filepath.Dir(b.dir)
	for _, file := range []string{b.metaFile(), filepath.Join(stream, configSumFile)} {
		if err := b.handles.syncName(file); vfs.IgnoreMissing(err) != nil {
			return err
		}
	}
	if err := syncNames(b.handles.sync, b.dir, stream, filepath.Dir(stream)); err != nil {
		return err
	}
	if err := b.recordNewest(newest); err != nil {
		return err
	}
	b.meta = meta
	return nil
}

// syncPurged syncs the block files that a purge may have rewritten, and their folder. A purge up to a sequence rewrites
// only the oldest, and a journal gets no other. A purge of a subject also rewrites each block that it empties, if that
// has tombstones of messages in earlier blocks. Without the sync, a power cut would bring those messages back.
func (b *blockFiles) syncPurged() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	blocks, err := b.list()
	if err != nil || len(blocks) == 0 {
		return err
	}
	if isJournal := b.marker.file != ""; isJournal {
		blocks = blocks[:1]
	}
	for _, n := range blocks {
		if err := b.handles.syncName(b.path(n)); vfs.IgnoreMissing(err) != nil {
			return err
		}
	}
	return b.handles.syncName(b.dir)
}

// Find returns an error unless payload is, byte for byte, in a block file of the stream. A probe uses it to check that
// the server stores an acknowledged message in the files that the Syncer syncs.
func (s *Syncer) Find(stream string, payload []byte) error {
	b := s.stream(stream)
	blocks, err := b.list()
	if err != nil {
		return err
	}
	for _, n := range blocks {
		content, err := os.ReadFile(b.path(n))
		if err == nil && bytes.Contains(content, payload) {
			return nil
		}
	}
	return errors.New("an acknowledged message is in no block file")
}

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

// open returns the open file for a path, and keeps it open for later calls. If another file has taken the path since
// the last call, open switches to the new file and sets replaced.
func (o *openFiles) open(name string) (file *os.File, replaced bool, err error) {
	if file = o.files[name]; file != nil {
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
		o.close(name)
		replaced = true
	}
	if file, err = os.Open(name); err != nil {
		return nil, replaced, fmt.Errorf("open to sync: %w", err)
	}
	if o.files == nil {
		o.files = map[string]*os.File{}
	}
	o.files[name] = file
	return file, replaced, nil
}

// sync syncs an open file. After one failure it returns that error for every file, without syncing.
func (o *openFiles) sync(file *os.File) error {
	if o.failed == nil {
		if err := o.fsync(file); err != nil {
			o.failed = fmt.Errorf("sync %s: %w", filepath.Base(file.Name()), err)
		}
	}
	return o.failed
}

// syncName syncs a file or folder that need not stay open.
func (o *openFiles) syncName(name string) error { return syncNames(o.sync, name) }

// close closes a file that was synced or unlinked.
func (o *openFiles) close(name string) {
	if file := o.files[name]; file != nil {
		_ = file.Close() // it was opened read-only
		delete(o.files, name)
	}
}

// pinnedMax is how many block files all streams together may have pinned. That covers a trim of 1 GiB.
const pinnedMax = 128

// PinOldest keeps a stream's oldest block files open until release is called. A caller surrounds a purge with it, so
// that the purge does not stall appends.
//
// The server deletes block files under the stream's lock, and the file system takes milliseconds to free each file, so
// appends would wait for a tenth of a second or more. But an open file is freed only when it is closed, which now
// happens in release, outside that lock. Files that cannot be kept open are just deleted as usual.
func (s *Syncer) PinOldest(stream string) (release func()) {
	b := s.stream(stream)
	blocks, _ := b.list()
	var pinned []*os.File
	for _, n := range blocks {
		file := s.pin(b.path(n))
		if file == nil {
			break
		}
		pinned = append(pinned, file)
	}
	return func() {
		for _, file := range pinned {
			_ = file.Close() // it was opened read-only
			s.pinned.Add(-1)
		}
	}
}

// pin opens a file so that its space is not freed while it is open, and counts it in s.pinned. It returns nil if the
// file cannot be opened, or if pinnedMax files are open already.
func (s *Syncer) pin(name string) *os.File {
	if s.pinned.Add(1) <= pinnedMax {
		if file, err := os.Open(name); err == nil {
			return file
		}
	}
	s.pinned.Add(-1)
	return nil
}
