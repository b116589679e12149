package store

import (
	"cmp"
	"errors"
	"fmt"
	"sync"

	"tidemark/events"
	"tidemark/internal/base/vfs"
)

// Names of the notes in a replica's folder, and their numbers.
const (
	safeName   = "safe"    // sequence, position, chain
	dueName    = "due"     // sequence
	damageName = "damaged" // number of a request: damaged metadata do not tell which were carried out
)

// Notes are what a replica knows of its journal between two checkpoints: how far that is safe,
// and how far it is due.
type Notes struct {
	// safe is what the journal must reach at least when the replica is opened again. It is synced
	// only when the journal begins anew, so after power loss it may be older, and is never newer
	// than a log that keeps what it has synced.
	safe         note
	safeMark     events.Mark
	safeSequence uint64

	mu sync.Mutex // taken last; protects what follows
	// due is how far a journal may have been applied that is applied with a delay. Without the note
	// anything may have been that the journal holds. A copy that was not closed in order is whole
	// only once that is applied again, due or not.
	due         note
	dueNoted    bool
	dueSequence uint64
}

func newNotes(fsys vfs.FS, dir string) *Notes {
	return &Notes{safe: note{fs: fsys, dir: dir, name: safeName}, due: note{fs: fsys, dir: dir, name: dueName}}
}

// load reads the notes of an earlier life.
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

// NoteSafe notes that the journal is safe up to a mark, which ends the message with a
// sequence in its stream. It costs a write into the page cache. It is called by one at a
// time.
func (n *Notes) NoteSafe(mark events.Mark, sequence uint64) error {
	if err := n.safe.write(encodeNote(sequence, uint64(mark.Position), uint64(mark.Chain))); err != nil {
		return fmt.Errorf("note how far the journal is safe: %w", err)
	}
	n.safeMark, n.safeSequence = mark, sequence
	return nil
}

// NotedSafe returns what was noted last, position and chain of the mark alone, before
// this replica was opened or since; zero if there is no note, or none that is whole. It
// is called by who calls [Notes.NoteSafe].
func (n *Notes) NotedSafe() (mark events.Mark, sequence uint64) { return n.safeMark, n.safeSequence }

// NoteDue notes, durably, that nothing behind the message with a sequence in the journal's
// stream is applied before the next call: it comes before such messages are applied.
func (n *Notes) NoteDue(sequence uint64) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.storeDue(sequence, true)
}

// ForgetDue takes the note back, durably: from then on anything may be applied.
func (n *Notes) ForgetDue() error { return n.changeDue(0, false) }

// NotedDue returns what was noted last, before this replica was opened or since; ok is
// false without a note.
func (n *Notes) NotedDue() (sequence uint64, ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.dueSequence, n.dueNoted
}

// changeDue is storeDue if there is a note, and does nothing otherwise.
func (n *Notes) changeDue(sequence uint64, noted bool) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.dueNoted {
		return nil
	}
	return n.storeDue(sequence, noted)
}

// storeDue sets, durably, what NotedDue returns. mu is held.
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

// renote changes both notes, durably: what is on the disk of them otherwise is about a
// journal that is longer than the one which begins now.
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

// NoteDamage returns up to which number resyncs had been asked for when a replica's metadata
// were first found damaged: those above were asked for because of that. If nobody has noted
// it yet, that is asked, which is noted durably. The note goes with the folder.
func NoteDamage(fsys vfs.FS, dir string, asked uint64) (seen uint64, err error) {
	n := note{fs: fsys, dir: dir, name: damageName}
	if err = n.create(); err == nil {
		if whole, _ := n.read(&seen); !whole { // one that cannot be read is written anew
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
