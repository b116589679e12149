package replayer

import (
	"context"
	"fmt"

	"tidemark/internal/holder"
	"tidemark/internal/lineage"
)

// A copy that was disconnected may be set to resync by itself. Nobody is asked then what is given up, so that must
// be nothing: its primary goes on with all of its history, which is looked at before anything is copied, and
// once more before the new copy takes the old one's place.

// errNotCovered says why a copy is not resynced by itself.
var errNotCovered = fmt.Errorf("it is not resynced by itself, because it may hold what its primary lacks: %w", errPoorer)

// losesNothing returns errNotCovered if a copy that nobody has given up has something that another history lacks.
func (d *donor) losesNothing(other lineage.History) error {
	if !d.unasked || other.Covers(holder.HistoryOf(d.replica)) {
		return nil
	}
	return errNotCovered
}

// mayResync is losesNothing for the history of a source.
func (f *follower) mayResync(ctx context.Context, old *donor, src *source) error {
	if !old.unasked {
		return nil
	}
	asking, cancel := src.during(ctx, askTime)
	defer cancel()
	at := f.directoryAt(src)
	theirs, err := at.History(asking, holder.HistoryOf(old.replica))
	if err != nil {
		return err
	}
	return old.losesNothing(theirs)
}

// resyncsItself returns nil if a copy whose source has cut off what it needs may be resynced by itself.
func (f *follower) resyncsItself(ctx context.Context, own *ownCopy) error {
	if !f.service.settings(f.dir.ID).resyncs() {
		return errNotCovered
	}
	src, err := f.look(ctx, own, f.binds(own))
	if err != nil {
		return err
	}
	defer src.close()
	if !src.primary { // only the owner's word is final
		return errNotCovered
	}
	return f.mayResync(ctx, &donor{replica: own.Replica, unasked: true}, src)
}

// resyncs reports whether a disconnected copy is to resync by itself now.
func (s Settings) resyncs() bool { return s.AutoResync && !s.Paused }

// resyncUnasked resyncs a disconnected copy as soon as that is allowed, and for as long. It returns
// errPoorer if it cannot be done without a loss, and nil if ctx ends.
func (f *follower) resyncUnasked(ctx context.Context, own *ownCopy) error {
	for ctx.Err() == nil {
		allowed, stop := f.until(ctx, Settings.resyncs)
		<-allowed.Done()
		stop()
		if ctx.Err() != nil {
			break
		}
		f.enter(Stopped, nil)
		f.dir.Log.Warn("the copy is resynced by itself: its source has cut off what it needs")
		if own.unsynced() { // it has nothing that could be lost, or be of use
			return fmt.Errorf("%w: %w", errDisconnected, errStartOver)
		}
		while, stop := f.until(ctx, func(s Settings) bool { return !s.resyncs() })
		err := f.resyncHealthy(while, own)
		stop()
		if err != nil {
			return err
		}
		f.enter(Stopped, nil)
		f.enter(Disconnected, errDisconnected)
	}
	return nil //nolint:nilerr // the end of ctx is how it ends
}

// askedBy says who asked for a resync, for listeners.
func (f *follower) askedBy(old *donor) string {
	if old.unasked {
		return "by itself"
	}
	return fmt.Sprintf("request %d", f.asked.number)
}

// staysDisconnected shows why a copy is not resynced by itself, until ctx ends.
func (f *follower) staysDisconnected(ctx context.Context, disconnected, why error) {
	f.dir.Log.Error("the copy stays disconnected", "error", why)
	f.enter(Stopped, nil)
	f.enter(Disconnected, fmt.Errorf("%w; %w", disconnected, why))
	<-ctx.Done()
}
