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

// Markers record, between checkpoints, how far a store's journal is safe and how far it is due.
type Notes struct {
	// safe is how far the journal must reach when the store is reopened. It is synced only when the journal is reset. So
	// after a power loss it may be older, but it is never ahead of a log that retains what it has synced.
	safe         note
	safeMark     events.Mark
	safeSequence uint64

	mu sync.Mutex // taken last; protects the fields below
	// due is how far a delayed journal may have been applied. Without this marker, anything in the journal may have been.
	// After an unclean shutdown the store is consistent only once that much is applied again, whether it is due or not.
	due         note
	dueNoted    bool
	dueSequence uint64
}

func newNotes(fsys vfs.FS, dir string) *Notes {
	return &Notes{safe: note{fs: fsys, dir: dir, name: safeName}, due: note{fs: fsys, dir: dir, name: dueName}}
}

// load reads the markers from disk.
func (n *Notes) load() (err error) {
	if err := n.safe.open(); err != nil {
		return err
	}
	var position, chain uint64
	if _, err := n.safe.read(&n.safeSequence, &position, &chain); err != nil {
		return fmt.Errorf("read how far the journal was safe: %w", err)
	}
	n.safeMark = events.Mark{Position: events.Position(position), Chain: events.Chain(chain)}
	if err := n.due.open(); err != nil {
		return err
	}
	if n.dueNoted, err = n.due.read(&n.dueSequence); err != nil {
		return fmt.Errorf("read how far the journal was due: %w", err)
	}
	return nil
}

func (n *Notes) close() error { return errors.Join(n.safe.close(), n.due.close()) }

// RecordSafe records that the journal is safe up to a mark, which ends the message at sequence. It costs one write to
// the page cache. Calls must not be concurrent.
func (n *Notes) NoteSafe(mark events.Mark, sequence uint64) error {
	if err := n.safe.write(encodeNote(sequence, uint64(mark.Position), uint64(mark.Chain))); err != nil {
		return fmt.Errorf("note how far the journal is safe: %w", err)
	}
	n.safeMark, n.safeSequence = mark, sequence
	return nil
}

// RecordedSafe returns the last safe marker, which may be from before the store was opened. The mark has only a
// position and a chain. Both results are zero without an intact marker. It must not be called concurrently with
// [Markers.RecordSafe].
func (n *Notes) NotedSafe() (mark events.Mark, sequence uint64) { return n.safeMark, n.safeSequence }

// RecordDue durably records that no message after sequence is applied until the next call. Call it before applying the
// messages up to sequence.
func (n *Notes) NoteDue(sequence uint64) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.storeDue(sequence, true)
}

// ClearDue durably removes the due marker, so that any message may be applied.
func (n *Notes) ForgetDue() error { return n.changeDue(0, false) }

// RecordedDue returns the last due marker, which may be from before the store was opened. ok is false without one.
func (n *Notes) NotedDue() (sequence uint64, ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.dueSequence, n.dueNoted
}

// changeDue is storeDue if there is a due marker, and does nothing otherwise.
func (n *Notes) changeDue(sequence uint64, noted bool) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.dueNoted {
		return nil
	}
	return n.storeDue(sequence, noted)
}

// storeDue durably sets the results of RecordedDue. mu is held.
func (n *Notes) storeDue(sequence uint64, noted bool) error {
	b := encodeNote(sequence)
	if !noted {
		clear(b) // zeroes fail the checksum
	}
	if err := n.due.store(b); err != nil {
		return fmt.Errorf("note how far the journal is due: %w", err)
	}
	n.dueSequence, n.dueNoted = sequence, noted
	return nil
}

// reset durably rewrites both markers. Otherwise the disk could retain markers of the old journal, which is longer than
// the one that begins now.
func (n *Notes) renote(noted events.Mark, sequence uint64) error {
	if err := n.changeDue(sequence, true); err != nil {
		return err
	}
	if err := n.NoteSafe(noted, sequence); err != nil {
		return err
	}
	if err := n.safe.file.Sync(); err != nil {
		return fmt.Errorf("note that the journal goes on behind message %d: %w", sequence, err)
	}
	return nil
}

// RecordDamage returns the number of the last resync request at the time when a store's metadata were first found
// damaged. Later requests were made because of the damage. The first call durably records requested as that number. The
// marker is removed with the folder.
func NoteDamage(fsys vfs.FS, dir string, asked uint64) (seen uint64, err error) {
	n := note{fs: fsys, dir: dir, name: damageName}
	if err = n.create(); err == nil {
		if whole, _ := n.read(&seen); !whole { // an unreadable marker is rewritten
			seen, err = asked, n.store(encodeNote(asked))
		}
	}
	if err = cmp.Or(err, n.close()); err == nil {
		err = fsys.SyncDir(dir)
	}
	if err != nil {
		return 0, fmt.Errorf("note that the metadata in %s are damaged: %w", dir, err)
	}
	return seen, nil
}

// markerFile is a small file next to the metadata that is overwritten in place. It holds some numbers and their XXH64
// checksum, eight bytes each, little endian. A torn marker counts as missing.
type note struct {
	fs        vfs.FS
	dir, name string
	file      vfs.File // nil until it is opened or created
}

func encodeNote(numbers ...uint64) []byte {
	b := make([]byte, 0, noteSize(len(numbers)))
	for _, v := range numbers {
		b = binary.LittleEndian.AppendUint64(b, v)
	}
	return binary.LittleEndian.AppendUint64(b, xxhash.Sum64(b))
}

func noteSize(numbers int) int { return 8 * (numbers + 1) }

// open opens the file, if there is one.
func (n *note) open() error {
	path := filepath.Join(n.dir, n.name)
	if there, err := n.fs.Exists(path); err != nil || !there {
		return err
	}
	file, err := n.fs.Open(path)
	if err == nil {
		n.file = file
	}
	return err
}

// create opens the file unless it is open, and creates it if necessary.
func (n *note) create() error {
	if n.file != nil {
		return nil
	}
	file, err := n.fs.Create(filepath.Join(n.dir, n.name))
	if err == nil {
		n.file = file
	}
	return err
}

// read decodes the marker into numbers, if it is open and intact.
func (n *note) read(numbers ...*uint64) (whole bool, err error) {
	if n.file == nil {
		return false, nil
	}
	b := make([]byte, noteSize(len(numbers)))
	if got, err := n.file.ReadAt(b, 0); got < len(b) {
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
func (n *note) write(b []byte) error {
	if err := n.create(); err != nil {
		return err
	}
	_, err := n.file.WriteAt(b, 0)
	return err
}

// store overwrites the marker durably. It also syncs the folder if it has to create the file.
func (n *note) store(b []byte) error {
	made := n.file == nil
	err := n.write(b)
	if err == nil {
		err = n.file.Sync()
	}
	if err == nil && made {
		err = n.fs.SyncDir(n.dir)
	}
	return err
}

func (n *note) close() error {
	if n.file == nil {
		return nil
	}
	return n.file.Close()
}
