package store

import (
	"fmt"

	"tidemark/internal/base/fault"
)

// ContinueIn durably records that the message after sequence continues the last checkpoint, in a journal that another
// copy writes. The caller has verified that. The journal then need not be replaced ([Store.NewJournal]). Nothing may
// have been applied since the checkpoint.
func (r *Store) ContinueIn(sequence uint64) error {
	mark, before := r.Committed()
	if sequence == before && !r.NewJournal() {
		return nil
	}
	due, _ := r.notes.NotedDue()
	if r.NewJournal() { // the markers describe a journal that is gone
		due = before
	}
	if err := r.notes.renote(mark, sequence); err != nil {
		return err
	}
	if err := r.notes.changeDue(sequence+due-min(due, before), true); err != nil {
		return err
	}
	r.core.applying.Lock()
	r.core.mu.Lock()
	r.progress.seq = sequence
	r.core.mu.Unlock()
	r.progress.newJournal, r.core.altered = false, true
	r.core.applying.Unlock()
	if _, err := r.checkpointer.checkpoint(); err != nil {
		return fmt.Errorf("continue behind message %d: %w", sequence, err)
	}
	return nil
}

// BecomeReplacementInJournal is [Store.BecomeReplacement] for a copy that continues in the journal that it has
// followed. The old copy is retained under the name keep, or destroyed if that is empty.
func (r *Store) TakePlaceInJournal(keep string) error {
	r.core.applying.Lock()
	consistent := r.progress.consistent()
	if consistent {
		r.progress.resync.replaces, r.progress.resync.keep, r.core.altered = true, keep, true
	}
	r.core.applying.Unlock()
	if !consistent {
		return fault.New(fault.NotReady, "take the place of another copy: %w", ErrSyncing)
	}
	if _, err := r.checkpointer.checkpoint(); err != nil {
		return fmt.Errorf("take the place of another copy: %w", err)
	}
	return nil
}
