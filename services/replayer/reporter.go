package replayer

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store/applier"
)

// reporter tells the copy's commit position to those that keep a journal for it: this site, and the source.
type reporter struct {
	dir      *directory
	standing *standing
	// disconnected is set once the owner's journal waits for this copy no more.
	disconnected atomic.Bool
	// starts go with every report, because two that cross must not undo each other.
	starts atomic.Pointer[events.HistoryStarts]
}

// SetDisconnected makes all further reports show the copy as disconnected.
func (r *reporter) SetDisconnected() { r.disconnected.Store(true) }

// committed announces the copy's commit position at both sites. The source is told on
// a best effort: it learns the next one; and only if this site's log has taken it, so that
// a node which was fenced tells it nothing more. [applier.ErrFenced] says that this one was.
func (r *reporter) committed(ctx context.Context, mark events.Mark) error {
	position := r.position(mark)
	err := r.dir.Tenure.Announce(ctx, position)
	if errors.Is(err, applier.ErrFenced) {
		return err
	}
	if src := r.standing.hearing.snapshot().source; src != nil {
		if starts := r.starts.Load(); starts != nil {
			ctx = rpc.WithHistoryStarts(ctx, *starts)
		}
		err = errors.Join(err, r.report(rpc.WithLagAllowed(ctx, r.dir.lagAllowed()), src, position))
	}
	return err
}

// position is what this copy says of itself to those that keep a journal for it.
func (r *reporter) position(mark events.Mark) events.PositionCommitted {
	position := r.dir.Position(events.Slave, mark)
	if r.disconnected.Load() {
		position.State = events.ClientDisconnected
	}
	return position
}

// report tells a source how far this copy has come, and hears whether another one does so in its
// name.
func (r *reporter) report(ctx context.Context, src *source, position events.PositionCommitted) error {
	position.Client, position.Site = src.client, src.clientSite
	twice, err := src.report(ctx, position, r.reads(src))
	if err == nil {
		r.standing.hearsTwice(twice)
	}
	return err
}

// reads returns what this copy and all who follow it understand.
func (r *reporter) reads(src *source) events.Revision {
	return r.dir.Service.Clients.Oldest(r.dir.ID, src.siteID).Reads
}

// keepTold announces the commit position to a new source, and again whenever a follower comes or goes that reads
// less, or the allowed lag or the start of a history changes: the primary must hear of that also while nothing is written.
func (r *reporter) keepTold(ctx context.Context, own *ownCopy, src *source) error {
	type news struct {
		reads  events.Revision
		lag    time.Duration
		starts events.HistoryStarts
	}
	var told *news
	for looks := r.dir.Stir.Poller(); ; {
		changed, stop := own.Past.StartedOr(r.dir.configured.changes())
		now := news{reads: r.reads(src), lag: r.dir.lagAllowed()}
		now.starts, _ = own.Past.Starts(ctx, src.siteID) // with none, the source keeps those that it has
		var err error
		if told == nil || now != *told && ctx.Err() == nil {
			r.starts.Store(&now.starts)
			told, err = &now, r.committed(ctx, own.Tail.Marks().Committed)
		}
		goesOn := err == nil && looks.NextOr(ctx, admitAge, true, changed)
		if stop(); !goesOn {
			return err
		}
	}
}

// remainsDisconnected reports whether this copy was disconnected, and has been neither
// synced nor promoted since.
func (r *reporter) remainsDisconnected(own *ownCopy) bool {
	if own.Replica.Applied() == (events.Mark{}) {
		return false
	}
	if tag := own.Replica.Tag(); tag != nil && tag.Site == r.dir.Service.Node.Site.UUID && !r.dir.followsOwnSite() {
		return false
	}
	return r.disconnected.Load() || r.dir.Service.Disconnected(r.dir.ID, r.dir.Service.Clients.Self())
}

// reconnected makes this site remember that a copy which is empty was let in again: said
// before the first sync begins, because a copy that is not empty is believed to be
// disconnected still.
func (r *reporter) reconnected(ctx context.Context) error {
	r.disconnected.Store(false)
	position := r.position(events.Mark{})
	position.Registered = true
	return r.dir.Tenure.Announce(ctx, position)
}
