package host

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
	"tidemark/internal/store"
)

const (
	// filesCheckInterval is how often the files of the open stores are compared with their names. A node with very many
	// rests filesRestFactor times as long as that took.
	filesCheckInterval = 2 * time.Second
	filesRestFactor    = 200
	// restoreIntervalMax bounds the backoff between attempts to restore files.
	restoreIntervalMax = 30 * time.Second
	// lostFilesMax is how many files a status names.
	lostFilesMax = 8
)

// fileWatch finds the files of a service's open stores that were deleted or replaced, and has them restored; see
// [store.HeldFiles]. One goroutine checks all stores, so that an idle directory needs no timer. A nil *fileWatch watches
// nothing.
type fileWatch struct {
	turn sync.Mutex // held by the store whose files are being copied

	mu     sync.Mutex
	stores map[events.DirectoryID][]*watchedStore
}

// watchedStore is one opening of a store. Only a [Copy] has the two functions.
type watchedStore struct {
	store    *store.Store
	turn     sync.Locker
	log      *slog.Logger
	restored func(store.LostFiles)
	failed   func() // makes the host reopen the store

	mu        sync.Mutex
	lost      store.LostFiles // at the last check
	why       error           // the last attempt has failed
	backoff   wait.Backoff
	due       time.Time     // of the next attempt
	restoring chan struct{} // closed when the attempt ends; nil while none runs
}

// WatchFiles has the lost files of a store restored and reported, until the store is closed. A [Copy] does that itself.
func (s Service) WatchFiles(st *store.Store) { s.watchStore(&watchedStore{store: st, log: s.Log}) }

// watchStore adds a store to those that the service checks for deleted or replaced files. Whenever the store's files
// are restored, so is the marker file that identifies the node's folder of copies. A store restores files only on its
// own file system, so the marker is never written into the empty mount point of an unmounted disk.
func (s Service) watchStore(w *watchedStore) {
	data := s.Node.Data
	w.store.HeldFiles().OnRestore(func() {
		if err := site.RestoreCopiesMarker(data); err != nil {
			w.log.Error("the folder of the copies cannot be marked again, so the next start may refuse it", "error", err)
		}
	})
	s.files.add(w)
}

// watchFiles has the service restore the files of a copy's store that are deleted or replaced while the store is open.
// Restored files count as repairs and cause a lifecycle event. If a restore leaves the store failed, the copy's applier
// is made to notice, so that the host reopens the store.
func (d *Directory) watchFiles(st *store.Store) {
	restored := func(lost store.LostFiles) {
		d.repairs.Restored(lost.Blocks())
		d.Emit(events.FilesRestored, overview.Some(lost.Names, lostFilesMax))
	}
	failed := func() {
		if open := d.Service.OpenCopies()[st.Folder()]; open.Store == st {
			open.Applier.CheckStore()
		}
	}
	d.Service.watchStore(&watchedStore{store: st, log: d.Log, restored: restored, failed: failed})
}

// files returns the record in which the service tracks the deleted or replaced files of the copy's store. If the
// service does not watch the store, it returns a new record, which no periodic check updates.
func (c *Copy) files() *watchedStore {
	for _, s := range c.Dir.Service.files.of(c.Store.Identity().Directory) {
		if s.store == c.Store {
			return s
		}
	}
	return &watchedStore{store: c.Store, turn: &sync.Mutex{}, log: c.Dir.Log}
}

// of returns the stores of a directory, of which some may be closed.
func (w *fileWatch) of(id events.DirectoryID) []*watchedStore {
	if w == nil {
		return nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.stores[id]
}

func (w *fileWatch) add(s *watchedStore) {
	if w == nil {
		return
	}
	id := s.store.Identity().Directory
	s.turn = &w.turn
	s.backoff = wait.Backoff{First: filesCheckInterval, Max: restoreIntervalMax}
	w.mu.Lock()
	defer w.mu.Unlock()
	stillOpen := slices.DeleteFunc(slices.Clone(w.stores[id]), (*watchedStore).closed)
	w.stores[id] = append(stillOpen, s)
}

func (s *watchedStore) closed() bool { return s.store.HeldFiles().Closed() }

// open forgets the closed stores, and returns the others.
func (w *fileWatch) open() []*watchedStore {
	w.mu.Lock()
	defer w.mu.Unlock()
	for id, stores := range w.stores {
		if slices.ContainsFunc(stores, (*watchedStore).closed) {
			w.stores[id] = slices.DeleteFunc(slices.Clone(stores), (*watchedStore).closed)
		}
		if len(w.stores[id]) == 0 {
			delete(w.stores, id)
		}
	}
	return slices.Concat(slices.Collect(maps.Values(w.stores))...)
}

// run periodically checks all open stores for deleted or replaced files, until ctx ends. The longer the checks take,
// the longer it rests between them. A hung disk can block it, so nothing waits for it to return.
func (w *fileWatch) run(ctx context.Context) {
	if w == nil {
		return
	}
	for rest := filesCheckInterval; wait.Sleep(ctx, wait.Until(rest)); {
		var busy time.Duration
		for _, s := range w.open() {
			began := time.Now()
			s.check(began)
			// The time is capped, because a longer check has waited for a checkpoint. That is no work, and needs no rest.
			busy += min(time.Since(began), filesCheckInterval/filesRestFactor)
		}
		rest = min(max(filesCheckInterval, busy*filesRestFactor), restoreIntervalMax)
	}
}

// check looks for files of the store that were deleted or replaced while open. It starts to restore them only when two
// checks in a row have found the same files, so that it does not interfere with a command that is still deleting or
// moving files.
func (s *watchedStore) check(now time.Time) {
	lost := s.store.HeldFiles().Lost()
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.restoring != nil: // the attempt records its own result
	case len(lost.Names) == 0:
		s.lost = lost
		s.why = nil
		s.due = time.Time{}
		s.backoff.Reset()
	case !slices.Equal(lost.Names, s.lost.Names):
		s.lost = lost
		s.log.Error("files of a copy were deleted or replaced while in use",
			"folder", s.store.Folder(), "files", overview.Some(lost.Names, lostFilesMax))
	case !now.Before(s.due):
		s.restore()
	}
}

// restore starts an attempt to write the store's lost files again, unless an attempt is running. It returns a channel
// that is closed when the attempt ends. The caller holds mu. Stores take turns at restoring, and once an attempt has
// its turn, closing the store waits for the attempt.
func (s *watchedStore) restore() <-chan struct{} {
	if s.restoring == nil {
		s.restoring = make(chan struct{})
		go s.attemptRestore()
	}
	return s.restoring
}

// attemptRestore makes one attempt to write the store's deleted or replaced files again, and records the result. After
// a failure, it sets the time of the next attempt.
func (s *watchedStore) attemptRestore() {
	lost, err := s.store.HeldFiles().RestoreInTurn(s.turn)
	s.announce(lost, err)

	s.mu.Lock()
	defer s.mu.Unlock()
	s.why = err
	if err == nil {
		s.lost = store.LostFiles{}
	} else {
		s.lost = lost
		s.due = time.Now().Add(s.backoff.Next())
	}
	close(s.restoring)
	s.restoring = nil
}

// announce logs the result of an attempt to restore the store's lost files. It also tells the host if files were
// restored, or if the store has failed.
func (s *watchedStore) announce(lost store.LostFiles, err error) {
	switch {
	case err != nil:
		s.log.Error("lost files of a copy cannot be written again", "folder", s.store.Folder(), "error", err)
		if s.failed != nil && s.store.HeldFiles().Failed() {
			s.failed()
		}
	case len(lost.Names) > 0:
		s.log.Warn("lost files of a copy were written again", "folder", s.store.Folder(), "files", overview.Some(lost.Names, lostFilesMax))
		if s.restored != nil {
			s.restored(lost)
		}
	}
}

// RestoreFiles writes again the copy's files that were deleted or replaced while open, and waits for the result. If
// that fails, it returns the number of blocks in the lost files and a description for the operator. Otherwise, it
// returns 0 and "".
func (c *Copy) RestoreFiles(ctx context.Context) (blocks uint64, text string) {
	s := c.files()
	s.mu.Lock()
	done := s.restore()
	s.mu.Unlock()
	wait.Receive(ctx, done)
	if lost := s.describe(); lost != nil && lost.Unrestored != "" {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.lost.Blocks(), overview.LostFilesText(*lost)
	}
	return 0, ""
}

// describe returns the files that were lost at the last check, or nil.
func (s *watchedStore) describe() *api.LostFiles {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.lost.Names) == 0 || s.closed() {
		return nil
	}
	named := s.lost.Names[:min(len(s.lost.Names), lostFilesMax)]
	lost := &api.LostFiles{Folder: s.store.Folder(), Files: named, Count: len(s.lost.Names)}
	if s.why != nil {
		lost.Unrestored = s.why.Error()
	}
	return lost
}

// unsafe returns an error while the store lacks a file without which it could not be opened again after a crash.
func (s *watchedStore) unsafe() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.lost.Vital {
		return nil
	}
	return fmt.Errorf("files of it were deleted or replaced while in use, such as %s", filepath.Join(s.store.Folder(), s.lost.Names[0]))
}

// describe adds to b the files that were deleted or replaced in any open store of a directory. For a store that belongs
// to a [Copy], it also adds the missing checksum files.
func (w *fileWatch) describe(id events.DirectoryID, b *api.BadBlocks) {
	for _, s := range w.of(id) {
		if lost := s.describe(); lost != nil {
			b.LostFiles = append(b.LostFiles, *lost)
		}
		ofCopy := s.restored != nil // only the store of a Copy has this callback
		if ofCopy && !s.closed() {
			b.LostChecksums = append(b.LostChecksums, s.store.LostChecksums()...)
		}
	}
}
