package follow

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store/applier"
)

// Reporter publishes the copy's commit position to the two sites that retain a journal for it: this one and the
// source's.
type Reporter struct {
	dir    *Directory
	status *Status
	// disconnected is set once the owner's journal no longer waits for this copy.
	disconnected atomic.Bool
	// starts holds the positions after which copies can replay their journals. It is sent with every report, so that
	// two concurrent reports cannot undo each other.
	starts atomic.Pointer[events.HistoryStarts]
	// quarantined is set while the copy has a quarantined image. It is sent like starts.
	quarantined atomic.Bool
}

// SetDisconnected makes all further reports show the copy as disconnected.
func (r *Reporter) SetDisconnected() { r.disconnected.Store(true) }

// Committed publishes the copy's commit position at both sites. The report to the source is best effort, because the
// next one supersedes it. It is sent only after POSITIONS at this site was written, so that a fenced node reports
// nothing more; the error is then [applier.ErrFenced].
func (r *Reporter) Committed(ctx context.Context, mark events.Mark) error {
	position := r.Position(mark)
	err := r.dir.Token.Announce(ctx, position)
	if errors.Is(err, applier.ErrFenced) {
		return err
	}
	if src := r.status.Primary.snapshot().source; src != nil {
		if starts := r.starts.Load(); starts != nil {
			ctx = rpc.WithHistoryStarts(ctx, *starts)
		}
		if r.quarantined.Load() {
			ctx = rpc.WithQuarantined(ctx)
		}
		ctx = rpc.WithLagAllowed(ctx, r.dir.lagAllowed())
		err = errors.Join(err, r.Report(ctx, src, position))
	}
	return err
}

// Position returns the record that reports mark as this copy's commit position.
func (r *Reporter) Position(mark events.Mark) events.PositionCommitted {
	position := r.dir.Position(events.Slave, mark)
	if r.disconnected.Load() {
		position.State = events.ClientDisconnected
	}
	return position
}

// Report sends a position to a source, and records whether another copy reports under the same name.
func (r *Reporter) Report(ctx context.Context, src *Source, position events.PositionCommitted) error {
	position.Client = src.Follower
	position.Site = src.FollowerSite
	duplicated, err := src.report(ctx, position)
	if err == nil {
		r.status.setDuplicated(duplicated)
	}
	return err
}

// reportChanges reports the copy's commit position to a new source, and repeats the report whenever one of the values
// that travel with it changes. These values are the lag that the settings allow, whether an image is quarantined, and
// the positions at which the histories kept for restores begin. The primary needs those changes even while nothing is
// written.
func (r *Reporter) reportChanges(ctx context.Context, own *Copy, src *Source) error {
	type values struct {
		lag         time.Duration
		starts      events.HistoryStarts
		quarantined bool
	}
	var reported *values
	poller := r.dir.Wakeup.Poller()
	for {
		startsChanged := own.History.WatchStarts()
		settingsChanged := r.dir.Config.Changed()
		current := values{lag: r.dir.lagAllowed(), quarantined: len(own.Damage().Quarantined) > 0}
		current.starts, _ = own.History.Starts(ctx, src.SiteID) // empty after an error; the source then keeps the previous starts
		var err error
		if reported == nil || (current != *reported && ctx.Err() == nil) {
			r.starts.Store(&current.starts)
			r.quarantined.Store(current.quarantined)
			reported = &current
			err = r.Committed(ctx, own.Applier.Marks().Committed)
		}
		// True says that time alone changes none of the values, so the poller waits until a change is signalled.
		if err != nil || !poller.NextOr(ctx, AdmissionInterval, true, startsChanged, settingsChanged) {
			return err
		}
	}
}

// RemainsDisconnected reports whether the source's journal has stopped waiting for this copy, and the copy has been
// neither emptied, synced nor promoted since.
func (r *Reporter) RemainsDisconnected(own *Copy) bool {
	if own.Store.Applied() == (events.Mark{}) {
		return false
	}
	tag := own.Store.Tag()
	promotedSince := tag != nil && tag.Site == r.dir.Service.Node.Site.UUID && !r.dir.followsOwnSite()
	if promotedSince {
		return false
	}
	return r.disconnected.Load() || r.dir.Service.Disconnected(r.dir.ID, r.dir.Service.Followers.Self())
}

// announceReconnected records at this site that an empty copy is no longer disconnected, which means that the source's
// journal waits for it again. It must be called before the first sync begins, because once the copy has data, the old
// record would make it count as disconnected again.
func (r *Reporter) announceReconnected(ctx context.Context) error {
	r.disconnected.Store(false)
	position := r.Position(events.Mark{})
	position.Registered = true
	return r.dir.Token.Announce(ctx, position)
}
