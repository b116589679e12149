package replayer

import (
	"context"
	"errors"
	"sync/atomic"

	"tidemark/events"
	"tidemark/internal/bus"
	"tidemark/internal/holder"
	"tidemark/internal/replica"
	"tidemark/internal/space"
	"tidemark/internal/tail"
)

// ownCopy is this node's copy while it is open: from its last checkpoint to the end of
// what was received.
type ownCopy struct {
	replica    *replica.Replica
	journal    *bus.Log
	tail       *tail.Tail
	inbox      inbox
	compaction *holder.Compaction
	conflicts  *holder.Conflicts
	heads      *holder.Heads // nil where nobody follows
	// borrowed: the journal is the source's, which holds for this copy what it may have to
	// replay. Nothing is stored here.
	borrowed bool
	ended    chan struct{} // closed when the copy is about to be closed
	// replayed is set when all is applied again that the copy may have applied before a
	// crash, and that its files may hold parts of.
	replayed atomic.Bool
}

// replay waits until everything is applied again that may have been applied before the copy
// was opened.
func (o *ownCopy) replay(ctx context.Context) error {
	err := o.tail.AwaitReplayed(ctx)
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
func (o *ownCopy) complete() bool { return o.replica.Complete() && o.replayed.Load() }

// open opens this node's copy, an empty one if there is none, and its journal.
func (f *follower) open(ctx context.Context) (*ownCopy, error) {
	deps := f.service.deps
	if err := f.tenure.Check(ctx); err != nil {
		return nil, err
	}
	if err := f.service.shared.Replace(deps.FS, f.id, f.name); err != nil {
		return nil, err
	}
	if err := f.service.clients.AwaitNobody(ctx, deps.Bus, f.id); err != nil {
		return nil, err
	}
	f.recallHead(ctx) // also for who is told what mends a copy that cannot be opened
	r, err := f.openReplica()
	if err != nil {
		return nil, err
	}
	journal, err := f.openJournal(ctx, r)
	if err != nil {
		return nil, errors.Join(err, r.Close())
	}
	own := &ownCopy{replica: r, journal: journal, ended: make(chan struct{})}
	own.heads = f.service.shared.OpenHeads(f.id, f.name.Pool, journal)
	own.conflicts = holder.OpenConflicts(deps.FS, f.folder(), f.log)
	own.compaction = holder.NewCompaction(r, func() bool { return own.complete() && deps.Bus.Room(space.Release) == nil })
	own.tail = tail.New(tail.Config{
		Replica:  r,
		Log:      journal,
		Logger:   f.log,
		NoteSafe: deps.Durability != bus.Relaxed,
		Gathered: true,
		Delay:    f.delay,
		Clock:    f.primaryTime,
		OnCommit: func(ctx context.Context, mark events.Mark) error {
			return errors.Join(f.committed(ctx, mark), f.dropLocal(ctx, r))
		},
		TrimBelow: func() events.Position { return f.service.clients.Needed(f.id, f.name.Pool, f.service.primaryOf(f.id)) },
	})
	return own, nil
}

// openReplica opens this node's copy. An empty one has nothing to give up.
func (f *follower) openReplica() (*replica.Replica, error) {
	fsys, dir := f.service.deps.FS, f.folder()
	r, err := replica.Open(fsys, dir)
	if errors.Is(err, replica.ErrNotFound) {
		r, err = replica.Create(fsys, dir, replica.Identity{Directory: f.id, Name: f.name})
		if err == nil {
			err = r.SetResynced(f.asked.number)
		}
	}
	if err != nil && r != nil {
		err = errors.Join(err, r.Close())
	}
	return r, err
}
