package bus

import (
	"context"
	"errors"
	"maps"

	"tidemark/events"
)

// Commit publishes the fact that decide derives from the state, on the condition that the state is current. It returns
// the fact's sequence once the fact is folded, so later reads of the state see it. It calls decide again if another
// writer was faster. decide runs under the lock; a nil fact publishes nothing and has the sequence 0. Errors are those
// of decide and of [Bus.Publish].
func (f *Fold) Commit(ctx context.Context, stream string, decide func() (events.Fact, error)) (uint64, error) {
	if err := f.beginCommit(ctx); err != nil {
		return 0, err
	}
	defer f.endCommit()
	return f.commit(ctx, stream, decide)
}

// Reconcile commits one fact after the other until decide returns nil. No other commit of this
// fold comes between them.
func (f *Fold) Reconcile(ctx context.Context, stream string, decide func() events.Fact) error {
	if err := f.beginCommit(ctx); err != nil {
		return err
	}
	defer f.endCommit()
	for {
		seq, err := f.commit(ctx, stream, func() (events.Fact, error) { return decide(), nil })
		if seq == 0 {
			return err
		}
	}
}

func (f *Fold) commit(ctx context.Context, stream string, decide func() (events.Fact, error)) (uint64, error) {
	for {
		f.mu.Lock()
		fact, err := decide()
		last := f.folded[stream]
		f.mu.Unlock()
		if fact == nil || err != nil {
			return 0, err
		}
		seq, err := f.bus.PublishAfter(ctx, stream, last, fact) // the commit point
		switch {
		case err == nil:
			f.published(seq, fact)
		case !f.overtaken(err):
			return 0, err
		}
		// The message after last is this fact, or that of the faster writer.
		if err := f.readBack(ctx, stream, last+1); err != nil {
			return 0, err
		}
		if seq > 0 {
			return seq, nil
		}
	}
}

// Batch is a list of facts for one stream that are in flight together and synced once.
type Batch struct {
	Stream string
	Facts  []events.Fact
	// Done is called, without the lock, with the number of leading facts that are durable. err belongs to the next fact,
	// and is [ErrOvertaken] if another writer was faster. Done is not called for a batch that was not sent, or was in
	// flight when the context ended.
	Done func(stored int, err error)
}

// CommitAll publishes the batches that decide derives from the state, at most one per stream, each on the condition
// that the state is current for its stream. decide runs once, under the lock. A batch's stored facts, and the message
// that overtook it, are folded before the next batch is sent and before CommitAll returns, so the caller can decide
// again at once. A batch's failure is reported only to its Done. When CommitAll returns an error, a batch whose Done
// was not called may be stored, in part or whole.
func (f *Fold) CommitAll(ctx context.Context, decide func() ([]Batch, error)) error {
	if err := f.beginCommit(ctx); err != nil {
		return err
	}
	defer f.endCommit()
	f.mu.Lock()
	batches, err := decide()
	folded := maps.Clone(f.folded)
	f.mu.Unlock()
	if err != nil {
		return err
	}
	for _, batch := range batches {
		seq := folded[batch.Stream]
		stored, err := f.bus.PublishAll(ctx, batch.Stream, seq, batch.Facts) // the commit point
		for _, fact := range batch.Facts[:stored] {
			seq++
			f.published(seq, fact)
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if f.overtaken(err) {
			seq++
		}
		batch.Done(stored, err)
		if err := f.readBack(ctx, batch.Stream, seq); err != nil {
			return err
		}
	}
	return nil
}

func (f *Fold) beginCommit(ctx context.Context) error {
	select {
	case f.committing <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (f *Fold) endCommit() { <-f.committing }

// readBack waits until the fold reaches a sequence that the reply to a publish implies. A stream that was rolled back
// refuses a publish like a stream that is ahead: only reading its end distinguishes them.
func (f *Fold) readBack(ctx context.Context, stream string, seq uint64) error {
	if f.cfg.Recovery == Abort {
		return f.CatchUp(ctx, stream)
	}
	return f.awaitSequence(ctx, stream, seq)
}

func (f *Fold) published(seq uint64, fact events.Fact) {
	if f.cfg.OnPublished != nil {
		f.cfg.OnPublished(seq, fact)
	}
}

// overtaken reports whether another writer was faster, and calls the hook if so.
func (f *Fold) overtaken(err error) bool {
	is := errors.Is(err, ErrOvertaken)
	if is && f.cfg.OnOvertaken != nil {
		f.cfg.OnOvertaken()
	}
	return is
}
