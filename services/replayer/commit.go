package replayer

import (
	"cmp"
	"context"
	"errors"
	"time"

	"tidemark/events"
	"tidemark/internal/api"
	"tidemark/internal/beat"
	"tidemark/internal/holder"
	"tidemark/internal/overview"
	"tidemark/internal/replica"
	"tidemark/internal/tail"
)

// committed announces the copy's commit position at both sites. The source is told on
// a best effort: it learns the next one; and only if this site's log has taken it, so that
// a node which was fenced tells it nothing more. [tail.ErrFenced] says that this one was.
func (f *follower) committed(ctx context.Context, mark events.Mark) error {
	position := f.position(mark)
	err := f.dir.Tenure.Announce(ctx, position)
	if errors.Is(err, tail.ErrFenced) {
		return err
	}
	f.mu.Lock()
	src := f.source
	f.mu.Unlock()
	if src != nil {
		err = errors.Join(err, f.report(api.WithLagAllowed(ctx, f.lagAllowed()), src, position))
	}
	return err
}

// position is what this copy says of itself to those that keep a journal for it.
func (f *follower) position(mark events.Mark) events.PositionCommitted {
	position := f.dir.Position(events.Slave, mark)
	if f.disconnected.Load() {
		position.State = events.ClientDisconnected
	}
	return position
}

// lagAllowed is how far this copy may be behind by its settings.
func (f *follower) lagAllowed() time.Duration {
	s := f.service.settings(f.dir.ID)
	return s.Delay + cmp.Or(s.TargetRPO, overview.DefaultRPO)
}

// reads returns what this copy and all who follow it understand.
func (f *follower) reads(src *source) events.Revision {
	return f.service.clients.Oldest(f.dir.ID, src.peer.Peer).Reads
}

// keepTold announces the commit position to a new source, and again whenever a follower comes or goes that reads
// less, or the allowed lag changes: the primary must hear of that also while nothing is written.
func (f *follower) keepTold(ctx context.Context, own *ownCopy, src *source) error {
	for {
		reads, lag := f.reads(src), f.lagAllowed()
		if err := f.committed(ctx, own.Tail.Marks().Committed); err != nil {
			return err
		}
		for reads == f.reads(src) && lag == f.lagAllowed() {
			if !beat.Sleep(ctx, beat.Until(admitAge)) {
				return nil
			}
		}
	}
}

// dropLocal gives the space back that local images took while this site was primary, once another has been.
func (f *follower) dropLocal(ctx context.Context, r *replica.Replica) error {
	if tag := r.Tag(); tag == nil || tag.Site == f.service.deps.Node.Site.UUID {
		return nil
	}
	local := f.dir.Local()
	if there, err := local.Exists(); !there {
		return err
	}
	return local.GiveUp(ctx, holder.AnotherPrimary)
}
