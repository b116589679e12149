package store

import (
	"context"
	"fmt"
	"sync"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// Apply applies a safe message of the journal that continues [Store.Applied]. seq is its sequence in the journal's
// stream, which the next checkpoint stores. The applied data replace what [Store.Stage] made visible of the message. A
// run that extends beyond the message is void: use [Store.ApplyRun].
//
// A message that does not continue the applied ones is a [*GapError] or, if it belongs to another history, a
// [*DivergedError]. An entry that finds an object with the wrong version is a [*MismatchError]. An invalid entry (one
// that ends beyond its image, names an unknown image, or has a fact that [Store.Check] rejects) has the code
// [fault.Corrupt]. Such entries change nothing. During a first sync Apply fails with [ErrSyncing].
//
// If entries before the rejected one were applied, or if the files could not be changed, the store has failed. It can
// still be read, but every later Apply and Checkpoint returns the error. Reopen it and replay.
func (r *Store) Apply(m events.JournalMessage, seq uint64) error {
	return r.ApplyRun([]events.JournalMessage{m}, seq)
}

// ApplyRun applies consecutive messages as one step: no checkpoint falls between them. A run that spans messages
// requires this. It is also cheaper than separate calls of Apply, because adjacent writes are merged and overwritten
// data are skipped. A run that is incomplete within ms is void: it changes nothing, and its staged data are removed.
// seq is the sequence of the last message. Errors are those of [Store.Apply], which is ApplyRun of one message. If a
// step fails, the messages before the failing one may or may not be applied.
func (r *Store) ApplyRun(ms []events.JournalMessage, seq uint64) error {
	r.core.gate.Lock()
	defer r.core.gate.Unlock()
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	if err := r.core.usable(); err != nil || len(ms) == 0 {
		return err
	}
	end := ms[len(ms)-1].Ends()
	if r.progress.syncing {
		return fault.New(fault.NotReady, "apply message that ends at %v: %w", end.Position, ErrSyncing)
	}
	mark := r.progress.applied
	for _, m := range ms {
		if err := r.progress.follows(m, mark); err != nil {
			return err
		}
		mark = m.Ends()
	}
	r.core.mu.Lock()
	r.progress.begun = end.Position
	r.core.mu.Unlock()
	if err := r.applier.applyMessages(ms); err != nil {
		r.applier.plan.reset()
		return err
	}
	r.core.mu.Lock()
	r.progress.applied, r.progress.seq = end, seq
	r.core.mu.Unlock()
	r.witnesses.arrived(end.Position)
	return r.applier.checkCaughtUp()
}

// PauseApply blocks the applying of messages until release is called, and returns the applied position.
func (r *Store) PauseApply() (at events.Position, release func()) {
	r.core.gate.Lock()
	return r.Applied().Position, sync.OnceFunc(r.core.gate.Unlock)
}

// Stage makes the IO entries of a batch visible to reads while they are logged but not yet safe, and so may not be
// applied. It changes only memory. The store reads the batch's memory until [Store.Apply] of the same batch has
// returned nil, or until [Store.Close]. Batches must be staged in journal order. One that is already applied is
// ignored. Entries for images that do not exist yet, and data beyond an image's end, become visible only when applied.
func (r *Store) Stage(b *events.Batch) {
	r.core.mu.Lock()
	applied := r.progress.applied.Position
	r.progress.staged = b.End.Position
	r.core.mu.Unlock()
	if b.End.Position <= applied {
		return // nothing would ever unstage it
	}
	for i := range b.Entries {
		c, ok := changeOf(b.Entries[i].Event)
		if !ok || !c.sound() {
			continue
		}
		if img, ok := r.Image(c.image); ok {
			img.stage(&c, b.Position(i))
		}
	}
}

// Checkpoint makes the applied messages durable, and returns the mark at which the store would reopen after a crash. It
// first writes back and syncs the data, and then commits versions, allocation and the mark in one transaction. Apply
// and reads continue meanwhile. Without changes it does nothing. ctx is checked only at the start, because a sync
// cannot be cancelled.
//
// After a failed sync or transaction the state of the disk is unknown, and the kernel may have dropped the pages that
// it could not write. The store has then failed permanently.
func (r *Store) Checkpoint(ctx context.Context) (events.Mark, error) {
	if err := ctx.Err(); err != nil {
		return events.Mark{}, fmt.Errorf("checkpoint: %w", err)
	}
	return r.checkpointer.checkpoint()
}

// WriteBack writes to disk, in bounded pieces, the applied data that gain nothing by waiting, so that the next
// checkpoint has less to do. It makes nothing durable. Apply and reads continue meanwhile. An error fails the store as
// in [Store.Checkpoint], because the kernel may not report it again.
func (r *Store) WriteBack() error {
	r.core.checkpointing.Lock()
	defer r.core.checkpointing.Unlock()
	return r.checkpointer.writeBack(r.checkpointer.unwritten(ripe))
}
