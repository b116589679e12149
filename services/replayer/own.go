package replayer

import (
	"context"
	"errors"
	"sync/atomic"

	"tidemark/events"
	"tidemark/internal/holder"
	"tidemark/internal/replica"
	"tidemark/internal/tail"
)

// ownCopy is this node's copy while it is open: from its last checkpoint to the end of
// what was received.
type ownCopy struct {
	*holder.Copy
	inbox inbox
	// replayed is set when all is applied again that the copy may have applied before a
	// crash, and that its files may hold parts of.
	replayed atomic.Bool
}

// replay waits until everything is applied again that may have been applied before the copy
// was opened.
func (o *ownCopy) replay(ctx context.Context) error {
	err := o.Tail.AwaitReplayed(ctx)
	if err == nil {
		o.replayed.Store(true)
	}
	if ctx.Err() != nil {
		return nil //nolint:nilerr // the end of ctx is how it ends
	}
	return err
}

// complete reports whether the copy is a disk that once was: its first sync has ended,
// and what a crash may have left half-applied beyond the checkpoint was applied again.
func (o *ownCopy) complete() bool { return o.Replica.Complete() && o.replayed.Load() }

// open opens this node's copy, an empty one if there is none, and its journal.
func (f *follower) open(ctx context.Context) (_ *ownCopy, err error) {
	if err := f.dir.Tenure.Check(ctx); err != nil {
		return nil, err
	}
	own := &ownCopy{}
	own.Copy, err = holder.Open(ctx, f.dir, holder.Opening{
		Replica: f.openReplica,
		Journal: f.openJournal,
		Tail: tail.Config{
			Gathered: true, Delay: f.delay, Clock: f.primaryTime,
			OnCommit: func(ctx context.Context, mark events.Mark) error {
				return errors.Join(f.committed(ctx, mark), f.dropLocal(ctx, own.Replica))
			},
		},
		Primary:     func() string { return f.service.primaryOf(f.dir.ID) },
		Compactable: own.complete,
	})
	if err != nil {
		return nil, err
	}
	own.OpenConflicts()
	return own, nil
}

// openReplica opens this node's copy. An empty one has nothing to give up.
func (f *follower) openReplica(ctx context.Context) (*replica.Replica, error) {
	if err := f.service.clients.AwaitNobody(ctx, f.service.deps.Bus, f.dir.ID); err != nil {
		return nil, err
	}
	f.recallHead(ctx) // also for who is told what mends a copy that cannot be opened
	fsys, dir := f.service.deps.FS, f.dir.Folder()
	r, err := replica.Open(fsys, dir)
	if errors.Is(err, replica.ErrNotFound) {
		r, err = replica.Create(fsys, dir, replica.Identity{Directory: f.dir.ID, Name: f.dir.Name})
		if err == nil {
			err = r.SetResynced(f.asked.number)
		}
	}
	if err != nil && r != nil {
		err = errors.Join(err, r.Close())
	}
	return r, err
}
