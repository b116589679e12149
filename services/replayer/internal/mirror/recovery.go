package mirror

import (
	"context"
	"errors"
	"fmt"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/hints"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
	"tidemark/services/replayer/internal/config"
	"tidemark/services/replayer/internal/follow"
)

// NewResync returns a resync that replaces the copy old.
func (f *Follower) NewResync(old *follow.Donor) *Resync {
	f.Status.SetOutgoing(old.Applied())
	return &Resync{Parts: f.Parts, selector: f.Selector, old: old}
}

// resyncHealthy resyncs a copy that works, and returns the result of [Resync.run]. The old copy stays open and served
// while the staging copy is filled, but receives nothing more.
func (f *Follower) resyncHealthy(ctx context.Context, own *follow.Copy) error {
	f.Status.Enter(follow.Resyncing, nil)
	if err := own.Applier.Drain(ctx); err != nil {
		return ignoreCancel(ctx, err)
	}
	// The checkpoint freezes the content that is to be discarded, or retained as conflict images. It includes the messages
	// that a delay had held back.
	if _, err := own.Applier.Commit(ctx); err != nil {
		return ignoreCancel(ctx, err)
	}
	unpin := own.Store.Compactor().PinLayers()
	defer unpin()
	old := &follow.Donor{Store: own.Store, Intact: own.Store.Complete(), Automatic: !f.Dir.ResyncDue(own.Store)}
	return f.NewResync(old).run(ctx)
}

// resyncEmpty handles a resync request for a copy that was never complete, where a first sync does the same work as a
// resync. For an empty copy, it just records the request as done. An interrupted first sync continues, and satisfies
// the request when it resumes (see [follow.Session.Fill]). But if the source's journal no longer waits for the copy,
// resyncEmpty returns [follow.ErrStartOver].
func (f *Follower) resyncEmpty(_ context.Context, own *follow.Copy) error {
	switch {
	case !own.Store.Syncing():
		return own.Store.SetResynced(f.Dir.Resync.Number)
	case f.Reporter.RemainsDisconnected(own):
		return fmt.Errorf("a resync was requested: %w", follow.ErrStartOver)
	}
	return nil
}

// ignoreCancel returns err, or nil if ctx has ended.
func ignoreCancel(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil //nolint:nilerr // cancellation is a normal shutdown
	}
	return err
}

// outdated reports whether cause, the error from opening the copy, only means that this node has missed progress made
// elsewhere in the site. Either another node has continued or recreated the site's journal, or this node has no copy
// yet. Neither loses data. The result is always false once this follower has opened its copy.
func (f *Follower) outdated(cause error) bool {
	if f.everOpened() {
		return false
	}
	if errors.Is(cause, errNoCopyYet) {
		return true
	}
	return f.Dir.Resync.HostedElsewhere && (follow.IsBroken(cause) || errors.Is(cause, bus.ErrGap))
}

// resyncBroken resyncs a copy that has failed and cannot be served, if a resync was requested, or the copy is outdated
// or lacks a restore point. It blocks until the resync ends, and reports whether the copy should be reopened at once.
func (f *Follower) resyncBroken(ctx context.Context, cause error) bool {
	outdated := f.outdated(cause)
	if !follow.IsBroken(cause) && !outdated {
		return false
	}
	old, err := store.OpenCopy(f.Dir.Service.FS, f.Dir.Folder(), f.Dir.ID)
	if err != nil {
		return fault.CodeOf(err) == fault.Corrupt && f.resyncUnreadable(ctx, cause)
	}
	defer func() { _ = old.Close() }() // it was only read
	due := f.Dir.ResyncDue(old)
	lacksPoint := errors.Is(cause, store.ErrNoRestorePoint) || errors.Is(cause, store.ErrNoParcel)
	if !due && !outdated && !lacksPoint {
		return false
	}
	donor := &follow.Donor{Store: old, Outdated: outdated, LacksRestorePoint: lacksPoint, Automatic: !due && !outdated}
	return f.replaceFailedCopy(ctx, cause, donor)
}

// resyncUnreadable resyncs a copy that is too damaged to be opened, if an operator has requested that, and reports
// whether the copy should be reopened at once. Resync requests are numbered, but this copy cannot tell which number it
// carried out last. So the current number is saved when the damage is first noticed, and only a later request counts.
func (f *Follower) resyncUnreadable(ctx context.Context, cause error) bool {
	seen, err := store.RecordDamage(f.Dir.Service.FS, f.Dir.Folder(), f.Dir.Resync.Number)
	if err != nil {
		f.Dir.Log.Error("recording the damage failed, so no resync can be requested", "error", err)
		return false
	}
	return f.Dir.Resync.Number > seen && f.replaceFailedCopy(ctx, cause, &follow.Donor{})
}

// replaceFailedCopy runs a resync that replaces the copy old, which has failed with cause. It blocks until the resync
// ends, and reports whether the directory must now be reopened, normally with the new copy. It refuses an operator's
// request to keep the discarded writes, because a failed copy cannot be kept.
func (f *Follower) replaceFailedCopy(ctx context.Context, cause error, old *follow.Donor) bool {
	// Resync.Keep belongs to an operator's request, so it does not apply to a resync that starts by itself.
	if f.Dir.Resync.Keep && !old.Outdated && !old.Automatic {
		f.Status.Enter(follow.Errored, errors.Join(cause, errCannotKeep))
		return false
	}
	f.Status.Enter(follow.Stopped, cause)
	f.Status.Jobs.BeginCopying(ctx, events.JobResync, old.LacksRestorePoint)
	f.Dir.ReportIncomplete(ctx)
	f.markOpened()
	err := f.unlessPaused(ctx, f.NewResync(old).run)
	return errors.Is(err, errReplaced)
}

// errCannotKeep is why a resync with keep does not start.
var errCannotKeep = errors.New("the copy here failed and cannot be kept as conflict images; ask for a resync without --keep-refused")

// withHint adds the remedy to a copy's error, if one is known.
func (f *Follower) withHint(err error) error {
	err = diskspace.WrapFull(err, f.Dir.Folder())
	if !follow.IsBroken(err) {
		return err
	}
	at := f.Dir.Here()
	at.Broken = true
	return hints.Errorf("%w; `%s` rebuilds this copy", follow.BrokenError{Err: err}, hints.Resync(f.Dir.Name, at, f.Status.Primary.LastSite()))
}

// disconnect handles a copy that cannot continue from the source's journal, because that journal no longer keeps the
// messages that the copy needs, or has lost entries. It stops following, and stores that state in the stream POSITIONS,
// so that it lasts across restarts until a resync. It then blocks until ctx ends or an automatic resync has run. It
// returns an error if the copy is to be replaced.
func (f *Follower) disconnect(ctx context.Context, own *follow.Copy, cause error) error {
	f.Reporter.SetDisconnected()
	// Store the state before showing it, so that a restart does not undo what an operator has seen.
	if err := f.Reporter.Committed(ctx, own.Applier.Marks().Committed); err != nil {
		f.Dir.Log.Warn("commit position not published", "error", err)
	}
	f.Status.CountFailure(cause)
	err := hints.Errorf("%w; `%s` brings it back", cause, hints.Resync(f.Dir.Name, f.Dir.Here(), f.siteToKeep()))
	f.Status.Enter(follow.Disconnected, err)
	f.Dir.Log.Error("not following any more", "error", err)
	f.Dir.EmitAbout(f.Dir.Service.Followers.Self(), events.Disconnected, err.Error())
	ended := f.autoResync(ctx, own)
	if errors.Is(ended, follow.ErrIncomplete) {
		f.stayDisconnected(ctx, err, ended)
		ended = nil
	}
	f.Status.Enter(follow.Stopped, nil)
	return ended
}

// A disconnected copy may be configured to resync automatically. Since no operator approves a loss of data, there must
// be none: the primary's history must include all of the copy's. That is checked before any object is copied, and again
// before the swap.

// checkAutoResync is called when the source has trimmed messages that the copy needs. It returns nil if the copy may
// resync automatically.
func (f *Follower) checkAutoResync(ctx context.Context, own *follow.Copy) error {
	if !f.Dir.Settings().MayAutoResync() {
		return follow.ErrNotCovered
	}
	src, err := f.Selector.Connect(ctx, own, f.Selector.bindingOf(own))
	if err != nil {
		return err
	}
	defer src.Close()
	if !src.primary { // only the primary's history can show that the resync loses nothing
		return follow.ErrNotCovered
	}
	return src.checkCovers(ctx, &follow.Donor{Store: own.Store, Automatic: true})
}

// errResyncCancelled is why a copy does not resync automatically after a cancel.
var errResyncCancelled = fmt.Errorf("its resync was cancelled: %w", follow.ErrIncomplete)

// autoResync resyncs a disconnected copy whenever the settings allow it. It returns [follow.ErrIncomplete] if that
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
		f.Dir.Log.Warn("resyncing automatically: the source no longer retains the messages that this copy needs")
		if own.Unsynced() { // it has nothing to lose or to reuse
			return fmt.Errorf("%w: %w", follow.ErrDisconnected, follow.ErrStartOver)
		}
		resyncCtx, stop := f.Dir.Until(ctx, func(s config.Settings) bool { return !s.MayAutoResync() })
		err := f.resyncHealthy(resyncCtx, own)
		stop()
		if err != nil {
			return err
		}

		// The settings have ceased to allow the resync, or ctx has ended.
		if !f.Dir.Settings().AutoResync {
			f.Status.Jobs.End(ctx, events.JobCancelled, errors.New("automatic resync was turned off"), events.JobResync)
		}
		f.Status.Enter(follow.Stopped, nil)
		f.Status.Enter(follow.Disconnected, follow.ErrDisconnected)
	}
	return nil //nolint:nilerr // cancellation is a normal shutdown
}

// stayDisconnected shows why the copy does not resync automatically, and blocks until ctx ends.
func (f *Follower) stayDisconnected(ctx context.Context, disconnected, cause error) {
	f.Dir.Log.Error("the copy stays disconnected", "error", cause)
	f.Status.Enter(follow.Stopped, nil)
	f.Status.Enter(follow.Disconnected, fmt.Errorf("%w; %w", disconnected, cause))
	<-ctx.Done()
}

// siteToKeep returns the site that the advice for a disconnected copy names. With several peers it names none, because the
// primary may move before the operator reads it.
func (f *Follower) siteToKeep() string {
	if len(f.Dir.Peers()) > 1 {
		return ""
	}
	return f.Status.Primary.LastSite()
}
