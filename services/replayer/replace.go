package replayer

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
)

// NewResync returns a resync that replaces the copy old.
func (f *follower) newResync(old *donor) *resync {
	return &resync{Parts: f.Parts, finder: f.finder, old: old}
}

// resyncHealthy is a resync whose old copy is in order. It stays open and is served while
// the new one is prepared; nothing is applied to it any more.
func (f *follower) resyncHealthy(ctx context.Context, own *ownCopy) error {
	f.standing.enter(Resyncing, nil)
	if err := own.Tail.Drain(ctx); err != nil {
		return ignoreEnd(ctx, err)
	}
	// What is given up, and perhaps kept, is what the files hold from here on. A copy that
	// was kept behind is not any more.
	if _, err := own.Tail.Commit(ctx); err != nil {
		return ignoreEnd(ctx, err)
	}
	defer own.Replica.Compactor().PinLayers()()
	old := &donor{replica: own.Replica, whole: own.Replica.Complete(), unasked: !f.dir.resyncDue(own.Replica)}
	return f.newResync(old).run(ctx)
}

// resyncEmpty carries out a resync of a copy that has no content yet, whose first sync is what
// a resync would be. One that has begun goes on with what is there, and counts as asked for
// as soon as it does (see fill); if the source waits for it no more, it starts over.
func (f *follower) resyncEmpty(_ context.Context, own *ownCopy) error {
	switch {
	case !own.Replica.Syncing():
		return own.Replica.SetResynced(f.dir.asked.number)
	case f.reporter.remainsDisconnected(own):
		return fmt.Errorf("a resync was asked for: %w", errStartOver)
	}
	return nil
}

func ignoreEnd(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil //nolint:nilerr // the end of ctx is how it ends
	}
	return err
}

// outdated reports whether a copy failed because another node went on with the site's
// journal, or began one anew; or because there is none here yet. Nothing is lost by that.
func (f *follower) outdated(cause error) bool {
	if f.everOpened() {
		return false
	}
	return errors.Is(cause, errNoCopyYet) || f.dir.asked.elsewhere && (broken(cause) || errors.Is(cause, bus.ErrGap))
}

// resyncBroken is a resync whose old copy failed, and cannot be served: the new one is
// prepared all the same. It returns false if none was asked for, unless the copy is outdated or
// lacks a restore point.
func (f *follower) resyncBroken(ctx context.Context, cause error) bool {
	outdated := f.outdated(cause)
	if !broken(cause) && !outdated {
		return false
	}
	old, err := store.Open(f.dir.Service.FS, f.dir.Folder())
	if err != nil {
		return fault.CodeOf(err) == fault.Corrupt && f.resyncUnreadable(ctx, cause)
	}
	defer func() { _ = old.Close() }() // it was only read
	due, lacksPoint := f.dir.resyncDue(old), errors.Is(cause, store.ErrNoRestorePoint)
	if !due && !outdated && !lacksPoint {
		return false
	}
	return f.resyncFailed(ctx, cause, &donor{replica: old, outdated: outdated, lacksPoint: lacksPoint, unasked: !due && !outdated})
}

// resyncUnreadable is a resync whose old copy cannot even be opened. What requests it has
// carried out nobody knows, so only one counts that is asked for after that was noticed.
func (f *follower) resyncUnreadable(ctx context.Context, cause error) bool {
	seen, err := store.NoteDamage(f.dir.Service.FS, f.dir.Folder(), f.dir.asked.number)
	if err != nil {
		f.dir.Log.Error("a resync cannot be asked for", "error", err)
		return false
	}
	return f.dir.asked.number > seen && f.resyncFailed(ctx, cause, &donor{})
}

// resyncFailed prepares a new copy beside one that failed.
func (f *follower) resyncFailed(ctx context.Context, cause error, old *donor) bool {
	if f.dir.asked.keep && !old.outdated && !old.unasked {
		f.standing.enter(Errored, errors.Join(cause, errNotKept))
		return false
	}
	f.standing.enter(Stopped, cause)
	f.standing.jobs.beginCopying(ctx, events.JobResync, old.lacksPoint)
	f.dir.tellUnfinished(ctx)
	f.becameOpen()
	return errors.Is(f.unlessPaused(ctx, f.newResync(old).run), errReplaced)
}

// errNotKept says why a resync does not begin.
var errNotKept = errors.New("the copy here failed and cannot be kept as conflict images; ask for a resync without --keep-refused")

// remedied says with an error of a copy what mends it, where that is known.
func (f *follower) remedied(err error) error {
	err = diskspace.Named(err, f.dir.Folder())
	if !broken(err) {
		return err
	}
	at := f.dir.here()
	at.Broken = true
	return fmt.Errorf("%w; `%s` makes this copy anew", err, hints.Resync(f.dir.Name, at, f.standing.hearing.lastPrimary()))
}
