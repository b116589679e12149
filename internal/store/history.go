package store

import (
	"fmt"
	"slices"

	"tidemark/events"
)

// History returns all that tells this copy's history from another: its identity, its tags,
// oldest first, and its end, as they are between two messages.
func (r *Store) History() (id string, tags []events.TagClaimed, end events.Mark) {
	r.core.mu.RLock()
	defer r.core.mu.RUnlock()
	tags = slices.Clone(r.progress.tags)
	for len(tags) > 0 && tags[len(tags)-1].Mark.Position > r.progress.applied.Position {
		tags = tags[:len(tags)-1] // it is just being applied
	}
	return r.progress.identity.History, tags, r.progress.applied
}

// Rewind gives up the claims behind a mark of this history, none of which was followed by
// an entry: the images are what they were there. From then on the replica stands at the
// mark, durably, and its journal is to be replaced by an empty one: [Store.NewJournal] is
// true until [Store.JournalReplaced]. It is refused ([fault.NotReady]) where entries would
// be lost.
func (r *Store) Rewind(to events.Mark) error {
	if err := r.progress.rewind(to); err != nil {
		return err
	}
	_, err := r.checkpointer.checkpoint()
	return err
}

// NewJournal reports whether the journal's stream holds nothing of this copy's any more:
// it is to be emptied before anything is read from it.
func (r *Store) NewJournal() bool {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	return r.progress.newJournal
}

// JournalReplaced says, durably, that the journal's stream is empty. Nothing was noted to be
// safe in it: that comes first, so that a crash in between has the stream replaced again.
func (r *Store) JournalReplaced() error {
	noted, _ := r.notes.NotedSafe() // its position stays, as in ContinueBehind
	if err := r.notes.renote(noted, 0); err != nil {
		return err
	}
	r.core.applying.Lock()
	r.progress.newJournal, r.core.altered = false, true
	r.core.applying.Unlock()
	_, err := r.checkpointer.checkpoint()
	return err
}

// ContinueBehind makes the replica one whose journal goes on behind the message with a
// sequence, durably: what the journal held between the last checkpoint and there is given
// up. The note keeps its position, because a tag that was given out must not be given out
// again. It is behind the checkpoint at least, which says that something was given up until
// something else is noted.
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
