package mirror

import (
	"context"
	"errors"
	"fmt"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/status/hints"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
	"tidemark/services/replayer/internal/follow"
)

// NewResync returns a resync that replaces the copy old.
func (f *Follower) NewResync(old *follow.Donor) *Resync {
	return &Resync{Parts: f.Parts, selector: f.Selector, old: old}
}

// resyncHealthy resyncs a copy that works. The old copy stays open and served while the staging copy is filled, but
// receives nothing more.
func (f *Follower) resyncHealthy(ctx context.Context, own *follow.Copy) error {
	f.Status.Enter(follow.Resyncing, nil)
	if err := own.Tail.Drain(ctx); err != nil {
		return ignoreCancel(ctx, err)
	}
	// This fixes the content that is discarded, or retained as conflict images. It includes the messages that a delay had
	// held back.
	if _, err := own.Tail.Commit(ctx); err != nil {
		return ignoreCancel(ctx, err)
	}
	defer own.Replica.Compactor().PinLayers()()
	old := &follow.Donor{Store: own.Replica, Intact: own.Replica.Complete(), Automatic: !f.Dir.ResyncDue(own.Replica)}
	return f.NewResync(old).run(ctx)
}

// resyncEmpty handles a resync request for a copy without content, where a first sync does the same work. A first sync
// that has begun continues, and satisfies the request as soon as it does (see [startFollower.Session.Fill]). If the source no
// longer waits for it, it starts over.
func (f *Follower) resyncEmpty(_ context.Context, own *follow.Copy) error {
	switch {
	case !own.Replica.Syncing():
		return own.Replica.SetResynced(f.Dir.Resync.Number)
	case f.Reporter.RemainsDisconnected(own):
		return fmt.Errorf("a resync was asked for: %w", follow.ErrStartOver)
	}
	return nil
}

func ignoreCancel(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil //nolint:nilerr // the end of ctx is how it ends
	}
	return err
}

// outdated reports whether the copy failed because another node continued or recreated the site's journal, or because
// there is no copy here yet. No data is lost by that.
func (f *Follower) outdated(cause error) bool {
	if f.everOpened() {
		return false
	}
	return errors.Is(cause, errNoCopyYet) || f.Dir.Resync.HostedElsewhere && (follow.IsBroken(cause) || errors.Is(cause, bus.ErrGap))
}

// resyncBroken resyncs a copy that has failed and cannot be served, if a resync was requested, or the copy is outdated
// or lacks a restore point. It reports whether the copy is to be replaced.
func (f *Follower) resyncBroken(ctx context.Context, cause error) bool {
	outdated := f.outdated(cause)
	if !follow.IsBroken(cause) && !outdated {
		return false
	}
	old, err := store.Open(f.Dir.Service.FS, f.Dir.Folder())
	if err != nil {
		return fault.CodeOf(err) == fault.Corrupt && f.resyncUnreadable(ctx, cause)
	}
	defer func() { _ = old.Close() }() // it was only read
	due, lacksPoint := f.Dir.ResyncDue(old), errors.Is(cause, store.ErrNoRestorePoint)
	if !due && !outdated && !lacksPoint {
		return false
	}
	return f.resyncFailed(ctx, cause, &follow.Donor{Store: old, Outdated: outdated, LacksRestorePoint: lacksPoint, Automatic: !due && !outdated})
}

// resyncUnreadable resyncs a copy that cannot even be opened. Its last resync number is unknown, so only a request
// counts that is made after the damage was noticed.
func (f *Follower) resyncUnreadable(ctx context.Context, cause error) bool {
	seen, err := store.NoteDamage(f.Dir.Service.FS, f.Dir.Folder(), f.Dir.Resync.Number)
	if err != nil {
		f.Dir.Log.Error("a resync cannot be asked for", "error", err)
		return false
	}
	return f.Dir.Resync.Number > seen && f.resyncFailed(ctx, cause, &follow.Donor{})
}

// resyncFailed fills a staging copy to replace a failed one.
func (f *Follower) resyncFailed(ctx context.Context, cause error, old *follow.Donor) bool {
	if f.Dir.Resync.Keep && !old.Outdated && !old.Automatic {
		f.Status.Enter(follow.Errored, errors.Join(cause, errCannotKeep))
		return false
	}
	f.Status.Enter(follow.Stopped, cause)
	f.Status.Jobs.BeginCopying(ctx, events.JobResync, old.LacksRestorePoint)
	f.Dir.ReportIncomplete(ctx)
	f.markOpened()
	return errors.Is(f.unlessPaused(ctx, f.NewResync(old).run), errReplaced)
}

// errCannotKeep is why a resync with keep does not start.
var errCannotKeep = errors.New("the copy here failed and cannot be kept as conflict images; ask for a resync without --keep-refused")

// withHint adds the remedy to a copy's error, if one is known.
func (f *Follower) withHint(err error) error {
	err = diskspace.Named(err, f.Dir.Folder())
	if !follow.IsBroken(err) {
		return err
	}
	at := f.Dir.Here()
	at.Broken = true
	return fmt.Errorf("%w; `%s` rebuilds this copy", err, hints.Resync(f.Dir.Name, at, f.Status.Primary.LastSite()))
}
