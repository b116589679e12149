package replayer

import (
	"context"
	"errors"
	"fmt"

	"tidemark/events"
	"tidemark/internal/status/hints"
)

// disconnect stops following until the directory is released, unless the copy resyncs by itself. This site remembers it, in
// POSITIONS, across restarts; an operator has the way out. It returns an error if another copy takes the place of this one.
func (f *follower) disconnect(ctx context.Context, own *ownCopy, why error) error {
	f.reporter.SetDisconnected()
	// Stored before it is shown, so that a restart does not undo what an operator has seen.
	if err := f.reporter.committed(ctx, own.Tail.Marks().Committed); err != nil {
		f.dir.Log.Warn("commit position not published", "error", err)
	}
	f.standing.failed(why)
	err := fmt.Errorf("%w; `%s` brings it back", why, hints.Resync(f.dir.Name, f.dir.here(), f.standing.hearing.lastPrimary()))
	f.standing.enter(Disconnected, err)
	f.dir.Log.Error("not following any more", "error", err)
	f.dir.NoteWith(f.dir.Service.Clients.Self(), events.Disconnected, err.Error())
	ended := f.resyncUnasked(ctx, own)
	if errors.Is(ended, errPoorer) {
		f.staysDisconnected(ctx, err, ended)
		ended = nil
	}
	f.standing.enter(Stopped, nil)
	return ended
}

// A copy that was disconnected may be set to resync by itself. Nobody is asked then what is given up, so that must
// be nothing: its primary goes on with all of its history, which is looked at before anything is copied, and
// once more before the new copy takes the old one's place.

// resyncsItself returns nil if a copy whose source has cut off what it needs may be resynced by itself.
func (f *follower) resyncsItself(ctx context.Context, own *ownCopy) error {
	if !f.dir.settings().resyncs() {
		return errNotCovered
	}
	src, err := f.finder.look(ctx, own, f.finder.binds(own))
	if err != nil {
		return err
	}
	defer src.close()
	if !src.primary { // only the owner's word is final
		return errNotCovered
	}
	return src.checkCovers(ctx, &donor{replica: own.Replica, unasked: true})
}

// errNotAgain says why a copy is not resynced by itself.
var errNotAgain = fmt.Errorf("its resync was cancelled: %w", errPoorer)

// resyncUnasked resyncs a disconnected copy as soon as that is allowed, and for as long. It returns
// errPoorer if it cannot be done without a loss or was cancelled, and nil if ctx ends.
func (f *follower) resyncUnasked(ctx context.Context, own *ownCopy) error {
	for ctx.Err() == nil {
		allowed, stop := f.dir.until(ctx, Settings.resyncs)
		<-allowed.Done()
		stop()
		if ctx.Err() != nil {
			break
		}
		if f.standing.resyncCancelled(own) {
			return errNotAgain
		}
		f.standing.enter(Stopped, nil)
		f.dir.Log.Warn("the copy is resynced by itself: its source has cut off what it needs")
		if own.unsynced() { // it has nothing that could be lost, or be of use
			return fmt.Errorf("%w: %w", errDisconnected, errStartOver)
		}
		while, stop := f.dir.until(ctx, func(s Settings) bool { return !s.resyncs() })
		err := f.resyncHealthy(while, own)
		stop()
		if err != nil {
			return err
		}
		if !f.dir.settings().AutoResync {
			f.standing.jobs.end(ctx, events.JobCancelled, errors.New("the copy is not to resync by itself any more"), events.JobResync)
		}
		f.standing.enter(Stopped, nil)
		f.standing.enter(Disconnected, errDisconnected)
	}
	return nil //nolint:nilerr // the end of ctx is how it ends
}

// staysDisconnected shows why a copy is not resynced by itself, until ctx ends.
func (f *follower) staysDisconnected(ctx context.Context, disconnected, why error) {
	f.dir.Log.Error("the copy stays disconnected", "error", why)
	f.standing.enter(Stopped, nil)
	f.standing.enter(Disconnected, fmt.Errorf("%w; %w", disconnected, why))
	<-ctx.Done()
}
