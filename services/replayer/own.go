package replayer

import (
	"context"
	"sync"
	"sync/atomic"

	"tidemark/events"
	"tidemark/internal/holder"
	"tidemark/internal/replica"
)

// ownCopy is this node's copy while it is open: from its last checkpoint to the end of
// what was received.
type ownCopy struct {
	*holder.Copy
	inbox inbox
	// replayed is set when all is applied again that the copy may have applied before a
	// crash, and that its files may hold parts of.
	replayed atomic.Bool
	// filling is set from the opening of a copy that is not complete until its job has ended.
	filling atomic.Bool
	filled  sync.Once // ends that job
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

// received returns how far this copy would reach if it were promoted now.
func (o *ownCopy) received() events.Mark {
	logged, last := o.Tail.Marks().Logged, o.inbox.last()
	if last.Position > logged.Position {
		return last
	}
	return logged
}

// unsynced reports whether the copy is empty, or its first sync has not ended.
func (o *ownCopy) unsynced() bool { return unsynced(o.Replica) }

func unsynced(r *replica.Replica) bool { return r.Applied() == (events.Mark{}) || r.Syncing() }
