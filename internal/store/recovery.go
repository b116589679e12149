package store

import (
	"cmp"
	"fmt"
	"path/filepath"

	"tidemark/internal/base/vfs"
)

// Recovering reports whether the files may hold parts of entries that are not applied again yet, because the store was
// not closed at a checkpoint. A block that fails its checksum may then be merely torn, so nothing may compact, scrub or
// repair the store. It is true from [Open] at most until [Store.FinishRecovery] or [Store.ContinueAfter].
func (st *Store) Recovering() bool { return st.core.recovering.Load() }

// FinishRecovery declares that every message that may have been applied before the store was opened has been applied
// again. It does not wait for the applier.
func (st *Store) FinishRecovery() {
	st.core.mu.RLock()
	defer st.core.mu.RUnlock()
	for _, l := range st.layers.byID {
		l.interrupted.Store(false)
	}
	st.core.recovering.Store(false)
}

// ExpectLostEntries tells the store that its journal may have silently lost entries that were applied before a crash.
// Replay would not repeat those entries, so blocks that they were writing may never match their checksums. If the store
// is recovering, the checksums of all blocks that such entries may have changed are therefore flagged as unreliable
// (unproven).
func (st *Store) ExpectLostEntries() {
	st.core.applying.Lock()
	defer st.core.applying.Unlock()
	if st.Recovering() {
		st.catalogue.distrustImages()
	}
}

// beginRecovery puts a store that is being opened into recovery, unless it was closed cleanly at its last checkpoint.
// It flags the layers that may hold half-written blocks, so that these are not taken for damage until replay has
// repeated the writes.
func (st *Store) beginRecovery() error {
	clean, err := st.closed.matches(uint64(st.progress.applied.Position))
	if err != nil || clean || len(st.layers.byID) == 0 {
		return err
	}
	st.core.recovering.Store(true)
	kept := st.catalogue.snapshotted()
	for _, img := range st.catalogue.images {
		for _, l := range img.writtenLayers(kept) {
			l.interrupted.Store(true)
		}
	}
	// No journal is ever replayed into a store whose folder is named by [RefusedDir], so its recovery could never finish.
	if IsRefused(filepath.Base(st.dir)) {
		st.abandonRecovery()
	}
	return nil
}

// abandonRecovery ends the recovery after a crash, if one is in progress, when the interrupted entries will never be
// replayed. The blocks that those entries may have been writing get their checksums flagged as unreliable. The caller
// holds core.applying.
func (st *Store) abandonRecovery() {
	if st.Recovering() {
		st.catalogue.distrustImages()
		st.FinishRecovery()
	}
}

// closedName is the marker of a store that was closed with all its changes in a checkpoint. It holds that position.
const closedName = "closed"

// closedMarker is the file closedName. It is open only while it is used. Guarded by core.applying.
type closedMarker struct {
	fs      vfs.FS
	dir     string
	intact  bool
	at      uint64 // the position, if it is intact
	revoked bool   // it is durably invalid
}

// use calls f with the marker's file, if there is one.
func (m *closedMarker) use(f func(file *markerFile) error) error {
	file := &markerFile{fs: m.fs, dir: m.dir, name: closedName}
	if err := file.open(); err != nil {
		return err
	}
	return cmp.Or(f(file), file.close())
}

// matches reads the marker, and reports whether the store was closed at a position.
func (m *closedMarker) matches(position uint64) (bool, error) {
	err := m.use(func(file *markerFile) (err error) {
		m.intact, err = file.read(&m.at)
		return err
	})
	if err != nil {
		return false, fmt.Errorf("read whether the store was closed: %w", err)
	}
	return m.intact && m.at == position, nil
}

// revoke durably invalidates the marker file which says that the store was closed cleanly. It must be called before any
// entry changes a file, so that a later crash leads to a recovery. Only the first call does anything. A marker that
// reads as invalid is overwritten too, because the disk may still have an older, valid one.
func (m *closedMarker) revoke() error {
	if m.revoked {
		return nil
	}
	m.intact = false
	err := m.use(func(file *markerFile) error {
		if file.file == nil {
			return nil
		}
		return file.store(make([]byte, markerSize(1)))
	})
	if err != nil {
		return fmt.Errorf("record that the store is in use: %w", err)
	}
	m.revoked = true
	return nil
}

// set writes the marker file which says that the store was closed cleanly at a position. It neither syncs nor reports
// an error, because a lost marker only causes a needless recovery.
func (m *closedMarker) set(position uint64) {
	if !m.intact || m.at != position {
		_ = m.use(func(file *markerFile) error { return file.write(encodeMarker(position)) })
	}
}
