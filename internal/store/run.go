package store

import (
	"context"
	"fmt"
	"sync"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// Apply applies a safe message of the journal that continues [Store.Applied]. seq is
// its sequence in the journal's stream, kept by the next checkpoint. What
// [Store.Stage] made visible of the message gives way to what is applied. A run of parts
// that the message cuts is void: use [Store.ApplyRun].
//
// A message that does not continue what was applied is a [*GapError] or, when it
// belongs to another history, a [*DivergedError]. An entry that meets an object of the
// wrong version is a [*MismatchError], and one that cannot be (it ends beyond its
// image, is about an image that is not there, or makes a fact true that [Store.Check]
// refuses) has the code [fault.Corrupt]; nothing of such an entry is changed. While a
// first sync runs it is [ErrSyncing].
//
// When entries before the wrong one were applied, or the files could not be changed,
// the replica has failed: it can still be read, but this and every later Apply and
// Checkpoint returns the error. Open it again and replay.
func (r *Store) Apply(m events.JournalMessage, seq uint64) error {
	return r.ApplyRun([]events.JournalMessage{m}, seq)
}

// ApplyRun applies consecutive messages as one step: no checkpoint falls between them. It
// is what a change of several entries needs that spans messages, and it is cheaper than as
// many calls of Apply: what lies side by side is written at once, what is overwritten in
// the same step is not written. The parts of a change that is not complete within ms are
// void: they change nothing, and what was staged of them disappears. seq is the sequence
// of the last message. Errors are those of [Store.Apply], which is ApplyRun of one
// message; of a step that fails the messages before the wrong one may be applied or not.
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

// PauseApply keeps messages from being applied until release is called, and returns the
// position between two messages at which the replica stands.
func (r *Store) PauseApply() (at events.Position, release func()) {
	r.core.gate.Lock()
	return r.Applied().Position, sync.OnceFunc(r.core.gate.Unlock)
}

// Stage makes the IO entries of a logged batch visible to reads before they may be
// applied: they are logged, but not yet safe. Nothing but memory is touched. The
// batch's memory is read until [Store.Apply] of the same batch returned nil, or
// until [Store.Close]. Batches are staged in the journal's order; one that was
// applied is left out. Entries of images that do not exist yet, and whatever lies beyond an
// image's end, show only when applied.
func (r *Store) Stage(b *events.Batch) {
	r.core.mu.Lock()
	applied := r.progress.applied.Position
	r.progress.staged = b.End.Position
	r.core.mu.Unlock()
	if b.End.Position <= applied {
		return // nothing would take it away again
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

// Checkpoint makes what was applied durable and returns the mark that a replica opened
// after a crash has: first the data is written back and synced, then versions, allocation and the mark
// are committed in one transaction. Apply and reads go on meanwhile. Without changes it
// does nothing. ctx is looked at before it begins; a sync cannot be stopped.
//
// After a failure of a sync or of the transaction nothing is known about the disk, and
// the kernel may have dropped what it could not write: the replica has failed for good.
func (r *Store) Checkpoint(ctx context.Context) (events.Mark, error) {
	if err := ctx.Err(); err != nil {
		return events.Mark{}, fmt.Errorf("checkpoint: %w", err)
	}
	return r.checkpointer.checkpoint()
}

// WriteBack has the disk write what was applied and gains nothing by waiting, a bounded amount at a time,
// so that the next checkpoint finds less to do. It makes nothing durable. Apply and reads go on meanwhile.
// A failure is one of [Store.Checkpoint]: the system may not report it again.
func (r *Store) WriteBack() error {
	r.core.checkpointing.Lock()
	defer r.core.checkpointing.Unlock()
	return r.checkpointer.writeBack(r.checkpointer.unwritten(ripe))
}
