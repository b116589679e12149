package store

import (
	"fmt"
	"slices"

	"tidemark/events"
)

// History returns what distinguishes this copy's history from others: its identifier, its tags, oldest first, and its
// end, all as of a message boundary.
func (r *Store) History() (id string, tags []events.TagClaimed, end events.Mark) {
	r.core.mu.RLock()
	defer r.core.mu.RUnlock()
	tags = slices.Clone(r.progress.tags)
	for len(tags) > 0 && tags[len(tags)-1].Mark.Position > r.progress.applied.Position {
		tags = tags[:len(tags)-1] // the current step is applying it
	}
	return r.progress.identity.History, tags, r.progress.applied
}

// Rewind durably drops the claims after a mark of this history. No entry may follow the mark, so the images do not
// change; otherwise it fails with [fault.NotReady]. Afterwards the store is at the mark, and its journal must be
// replaced by an empty one: [Store.NewJournal] is true until [Store.JournalReplaced].
func (r *Store) Rewind(to events.Mark) error {
	if err := r.progress.rewind(to); err != nil {
		return err
	}
	_, err := r.checkpointer.checkpoint()
	return err
}

// NewJournal reports whether the journal's stream no longer belongs to this copy, and must be emptied before it is
// read.
func (r *Store) NewJournal() bool {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	return r.progress.newJournal
}

// JournalReplaced durably records that the journal's stream is empty. It resets the safe marker first, so that after a
// crash in between the stream is replaced again.
func (r *Store) JournalReplaced() error {
	noted, _ := r.notes.NotedSafe() // its position stays, as in ContinueAfter
	if err := r.notes.renote(noted, 0); err != nil {
		return err
	}
	r.core.applying.Lock()
	r.progress.newJournal, r.core.altered = false, true
	r.core.applying.Unlock()
	_, err := r.checkpointer.checkpoint()
	return err
}

// ContinueAfter durably records that the journal continues after the message at sequence. The messages between the last
// checkpoint and there are abandoned. The safe marker keeps its position, because a tag must never be claimed twice.
// That position is at least after the checkpoint, which shows until the next marker is written that messages were
// abandoned.
func (r *Store) ContinueBehind(sequence uint64) error {
	r.core.applying.Lock()
	r.core.mu.Lock()
	r.progress.seq = sequence
	r.core.mu.Unlock()
	r.core.altered = true
	r.core.applying.Unlock()
	mark, err := r.checkpointer.checkpoint()
	if err != nil {
		return fmt.Errorf("continue behind message %d: %w", sequence, err)
	}
	noted, _ := r.notes.NotedSafe()
	if noted.Position <= mark.Position {
		noted = events.Mark{Position: mark.Position + 1}
	}
	return r.notes.renote(noted, sequence)
}
