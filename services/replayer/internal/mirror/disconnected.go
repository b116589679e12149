package mirror

import (
	"context"
	"errors"
	"fmt"

	"tidemark/events"
	"tidemark/internal/status/hints"
	"tidemark/services/replayer/internal/config"
	"tidemark/services/replayer/internal/follow"
)

// disconnect stops following until the directory is released or an automatic resync runs. POSITIONS records the state
// across restarts, and an operator ends it with a resync. It returns an error if the copy is to be replaced.
func (f *Follower) disconnect(ctx context.Context, own *follow.Copy, why error) error {
	f.Reporter.SetDisconnected()
	// Store the state before showing it, so that a restart does not undo what an operator has seen.
	if err := f.Reporter.Committed(ctx, own.Tail.Marks().Committed); err != nil {
		f.Dir.Log.Warn("commit position not published", "error", err)
	}
	f.Status.CountFailure(why)
	err := fmt.Errorf("%w; `%s` brings it back", why, hints.Resync(f.Dir.Name, f.Dir.Here(), f.Status.Primary.LastSite()))
	f.Status.Enter(follow.Disconnected, err)
	f.Dir.Log.Error("not following any more", "error", err)
	f.Dir.NoteWith(f.Dir.Service.Clients.Self(), events.Disconnected, err.Error())
	ended := f.autoResync(ctx, own)
	if errors.Is(ended, follow.ErrIncomplete) {
		f.stayDisconnected(ctx, err, ended)
		ended = nil
	}
	f.Status.Enter(follow.Stopped, nil)
	return ended
}

// A disconnected copy may be configured to resync automatically. No operator approves a loss then, so there must be
// none: the primary's history must include all of the copy's. That is checked before any object is copied, and again
// before the swap.

// checkAutoResync returns nil if a copy whose source has trimmed messages that it needs may resync automatically.
func (f *Follower) checkAutoResync(ctx context.Context, own *follow.Copy) error {
	if !f.Dir.Settings().MayAutoResync() {
		return follow.ErrNotCovered
	}
	src, err := f.Selector.Connect(ctx, own, f.Selector.bindingOf(own))
	if err != nil {
		return err
	}
	defer src.Close()
	if !src.primary { // only the primary's answer is final
		return follow.ErrNotCovered
	}
	return src.checkCovers(ctx, &follow.Donor{Store: own.Replica, Automatic: true})
}

// errResyncCancelled is why a copy does not resync automatically after a cancel.
var errResyncCancelled = fmt.Errorf("its resync was cancelled: %w", follow.ErrIncomplete)

// autoResync resyncs a disconnected copy whenever the settings allow it. It returns [startFollower.ErrIncomplete] if that
// would lose data or was cancelled, and nil when ctx ends.
func (f *Follower) autoResync(ctx context.Context, own *follow.Copy) error {
	for ctx.Err() == nil {
		allowed, stop := f.Dir.Until(ctx, config.Settings.MayAutoResync)
		<-allowed.Done()
		stop()
		if ctx.Err() != nil {
			break
		}
		if f.Status.ResyncCancelled(own) {
			return errResyncCancelled
		}
		f.Status.Enter(follow.Stopped, nil)
		f.Dir.Log.Warn("the copy is resynced by itself: its source has cut off what it needs")
		if own.Unsynced() { // it has nothing to lose or to reuse
			return fmt.Errorf("%w: %w", follow.ErrDisconnected, follow.ErrStartOver)
		}
		resyncCtx, stop := f.Dir.Until(ctx, func(s config.Settings) bool { return !s.MayAutoResync() })
		err := f.resyncHealthy(resyncCtx, own)
		stop()
		if err != nil {
			return err
		}
		if !f.Dir.Settings().AutoResync {
			f.Status.Jobs.End(ctx, events.JobCancelled, errors.New("the copy is not to resync by itself any more"), events.JobResync)
		}
		f.Status.Enter(follow.Stopped, nil)
		f.Status.Enter(follow.Disconnected, follow.ErrDisconnected)
	}
	return nil //nolint:nilerr // the end of ctx is how it ends
}

// stayDisconnected shows why the copy does not resync automatically, and blocks until ctx ends.
func (f *Follower) stayDisconnected(ctx context.Context, disconnected, why error) {
	f.Dir.Log.Error("the copy stays disconnected", "error", why)
	f.Status.Enter(follow.Stopped, nil)
	f.Status.Enter(follow.Disconnected, fmt.Errorf("%w; %w", disconnected, why))
	<-ctx.Done()
}
