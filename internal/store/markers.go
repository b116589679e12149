package store

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"sync"

	"github.com/cespare/xxhash/v2"

	"tidemark/events"
	"tidemark/internal/base/vfs"
)

// Names of the marker files in a store's folder, and the numbers that they hold.
const (
	safeName   = "safe"    // sequence, position, chain
	dueName    = "due"     // sequence
	damageName = "damaged" // number of a resync request: damaged metadata cannot show which were completed
)

// Markers record, between checkpoints, how far a store's journal is safe and how far it is due. A copy that applies its
// journal with a delay calls a message due once that delay has passed.
type Markers struct {
	// safe is how far the journal must reach when the store is reopened. It is synced only when the journal is reset. So
	// after a power loss it may be older, but it is never ahead of a log that retains what it has synced.
	safe         markerFile
	safeMark     events.Mark
	safeSequence uint64

	mu sync.Mutex // taken last; protects the fields below
	// due is how far a delayed journal may have been applied. Without this marker, anything in the journal may have been.
	// After an unclean shutdown the store is consistent only once that much is applied again, whether it is due or not.
	due         markerFile
	hasDue      bool
	dueSequence uint64
}

func newMarkers(fsys vfs.FS, dir string) *Markers {
	return &Markers{safe: markerFile{fs: fsys, dir: dir, name: safeName}, due: markerFile{fs: fsys, dir: dir, name: dueName}}
}

// load reads the two marker files: how far the journal is known to be safe, and how far a journal that is applied with
// a delay was due. A missing or torn file leaves its values at zero.
func (m *Markers) load() (err error) {
	if err := m.safe.open(); err != nil {
		return err
	}
	var position, chain uint64
	if _, err := m.safe.read(&m.safeSequence, &position, &chain); err != nil {
		return fmt.Errorf("read how far the journal was safe: %w", err)
	}
	m.safeMark = events.Mark{Position: events.Position(position), Chain: events.Chain(chain)}
	if err := m.due.open(); err != nil {
		return err
	}
	if m.hasDue, err = m.due.read(&m.dueSequence); err != nil {
		return fmt.Errorf("read how far the journal was due: %w", err)
	}
	return nil
}

func (m *Markers) close() error { return errors.Join(m.safe.close(), m.due.close()) }

// RecordSafe records that the journal is safe up to a mark, which ends the message at sequence. It costs one write to
// the page cache. Calls must not be concurrent.
func (m *Markers) RecordSafe(mark events.Mark, sequence uint64) error {
	if err := m.safe.write(encodeMarker(sequence, uint64(mark.Position), uint64(mark.Chain))); err != nil {
		return fmt.Errorf("record how far the journal is safe: %w", err)
	}
	m.safeMark = mark
	m.safeSequence = sequence
	return nil
}

// RecordedSafe returns the last safe marker, which may be from before the store was opened. The mark has only a
// position and a chain. Both results are zero without an intact marker. It must not be called concurrently with
// [Markers.RecordSafe].
func (m *Markers) RecordedSafe() (mark events.Mark, sequence uint64) {
	return m.safeMark, m.safeSequence
}

// RecordDue durably records that no message after sequence is applied until the next call. Call it before applying the
// messages up to sequence.
func (m *Markers) RecordDue(sequence uint64) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.storeDue(sequence, true)
}

// ClearDue durably removes the due marker, so that any message may be applied.
func (m *Markers) ClearDue() error { return m.changeDue(0, false) }

// RecordedDue returns the last due marker, which may be from before the store was opened. ok is false without one.
func (m *Markers) RecordedDue() (sequence uint64, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.dueSequence, m.hasDue
}

// changeDue durably changes the due marker, which says how far a delayed journal may have been applied. It sets the
// marker to sequence if set is true, and removes it otherwise. It does nothing if there is no such marker.
func (m *Markers) changeDue(sequence uint64, set bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.hasDue {
		return nil
	}
	return m.storeDue(sequence, set)
}

// storeDue durably writes the due marker, which says how far a delayed journal may have been applied. If set is true,
// the marker holds sequence. Otherwise it is made invalid, which counts as having no marker. The caller holds mu.
func (m *Markers) storeDue(sequence uint64, set bool) error {
	b := encodeMarker(sequence)
	if !set {
		clear(b) // zeroes fail the checksum
	}
	if err := m.due.store(b); err != nil {
		return fmt.Errorf("record how far the journal is due: %w", err)
	}
	m.dueSequence = sequence
	m.hasDue = set
	return nil
}

// reset durably rewrites the markers when the journal is replaced or continues at another sequence. The journal is then
// safe up to the mark safe, at sequence, and an existing due marker is set to sequence too. The safe marker is normally
// not synced. Without the sync here, a power loss could bring back a marker of the old journal, which points beyond the
// end of the new one.
func (m *Markers) reset(safe events.Mark, sequence uint64) error {
	if err := m.changeDue(sequence, true); err != nil {
		return err
	}
	if err := m.RecordSafe(safe, sequence); err != nil {
		return err
	}
	if err := m.safe.file.Sync(); err != nil {
		return fmt.Errorf("record that the journal continues after message %d: %w", sequence, err)
	}
	return nil
}

// RecordDamage notes in the folder dir that a store's metadata were found damaged. requested is the number of the
// latest resync request. The first call stores that number durably, and every call returns the stored number.
//
// Damaged metadata cannot show which requests were completed. With the result, the caller can tell that the requests
// with higher numbers were made because of the damage. The note is removed together with the folder.
func RecordDamage(fsys vfs.FS, dir string, requested uint64) (seen uint64, err error) {
	f := markerFile{fs: fsys, dir: dir, name: damageName}
	if err = f.create(); err == nil {
		if intact, _ := f.read(&seen); !intact { // an unreadable marker is rewritten
			seen = requested
			err = f.store(encodeMarker(requested))
		}
	}
	if err = cmp.Or(err, f.close()); err == nil {
		err = fsys.SyncDir(dir)
	}
	if err != nil {
		return 0, fmt.Errorf("record that the metadata in %s are damaged: %w", dir, err)
	}
	return seen, nil
}

// markerFile is a small file next to the metadata that is overwritten in place. It holds some numbers and their XXH64
// checksum, eight bytes each, little endian. A torn marker counts as missing.
type markerFile struct {
	fs        vfs.FS
	dir, name string
	file      vfs.File // nil until it is opened or created
}

func encodeMarker(numbers ...uint64) []byte {
	b := make([]byte, 0, markerSize(len(numbers)))
	for _, v := range numbers {
		b = binary.LittleEndian.AppendUint64(b, v)
	}
	return binary.LittleEndian.AppendUint64(b, xxhash.Sum64(b))
}

func markerSize(numbers int) int { return 8 * (numbers + 1) }

// open opens the file, if there is one.
func (f *markerFile) open() error {
	path := filepath.Join(f.dir, f.name)
	if there, err := f.fs.Exists(path); err != nil || !there {
		return err
	}
	file, err := f.fs.Open(path)
	if err == nil {
		f.file = file
	}
	return err
}

// create opens the file unless it is open, and creates it if necessary.
func (f *markerFile) create() error {
	if f.file != nil {
		return nil
	}
	file, err := f.fs.Create(filepath.Join(f.dir, f.name))
	if err == nil {
		f.file = file
	}
	return err
}

// read decodes the marker into numbers. intact is false, and numbers are unchanged, if it is missing or torn.
func (f *markerFile) read(numbers ...*uint64) (intact bool, err error) {
	if f.file == nil {
		return false, nil
	}
	b := make([]byte, markerSize(len(numbers)))
	if got, err := f.file.ReadAt(b, 0); got < len(b) {
		if err == io.EOF { //nolint:errorlint // ReaderAt returns it bare
			err = nil
		}
		return false, err
	}
	if end := len(b) - 8; binary.LittleEndian.Uint64(b[end:]) != xxhash.Sum64(b[:end]) {
		return false, nil
	}
	for i, v := range numbers {
		*v = binary.LittleEndian.Uint64(b[8*i:])
	}
	return true, nil
}

// write overwrites the marker in the page cache.
func (f *markerFile) write(b []byte) error {
	if err := f.create(); err != nil {
		return err
	}
	_, err := f.file.WriteAt(b, 0)
	return err
}

// store overwrites the marker durably. It also syncs the folder if it has to create the file.
func (f *markerFile) store(b []byte) error {
	isNew := f.file == nil
	if err := f.write(b); err != nil {
		return err
	}
	if err := f.file.Sync(); err != nil {
		return err
	}
	if isNew {
		return f.fs.SyncDir(f.dir)
	}
	return nil
}

func (f *markerFile) close() error {
	if f.file == nil {
		return nil
	}
	return f.file.Close()
}
