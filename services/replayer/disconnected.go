package replayer

import (
	"context"
	"errors"
	"fmt"

	"tidemark/events"
	"tidemark/internal/advice"
)

// errDisconnected says that the owner's journal no longer waits for this copy: what the
// copy lacks may be gone there, so it stops for good rather than when it finds out.
var errDisconnected = errors.New("the primary's journal no longer waits for this copy, which was too far behind or was disconnected by an operator")

// disconnect stops following until the directory is released, unless the copy resyncs by itself. This site remembers it, in
// POSITIONS, across restarts; an operator has the way out. It returns an error if another copy takes the place of this one.
func (f *follower) disconnect(ctx context.Context, own *ownCopy, why error) error {
	f.disconnected.Store(true)
	// Stored before it is shown, so that a restart does not undo what an operator has seen.
	if err := f.committed(ctx, own.Tail.Marks().Committed); err != nil {
		f.dir.Log.Warn("commit position not published", "error", err)
	}
	f.failed(why)
	err := fmt.Errorf("%w; `%s` brings it back", why, advice.Resync(f.dir.Name, f.here(), f.lastPrimary()))
	f.enter(Disconnected, err)
	f.dir.Log.Error("not following any more", "error", err)
	f.dir.NoteWith(f.service.clients.Self(), events.Disconnected, err.Error())
	ended := f.resyncUnasked(ctx, own)
	if errors.Is(ended, errPoorer) {
		f.staysDisconnected(ctx, err, ended)
		ended = nil
	}
	f.enter(Stopped, nil)
	return ended
}

// remainsDisconnected reports whether this copy was disconnected, and has been neither
// synced nor promoted since.
func (f *follower) remainsDisconnected(own *ownCopy) bool {
	if own.Replica.Applied() == (events.Mark{}) {
		return false
	}
	if tag := own.Replica.Tag(); tag != nil && tag.Site == f.service.deps.Node.Site.UUID && !f.followsOwnSite() {
		return false
	}
	return f.disconnected.Load() || f.service.shared.Disconnected(f.dir.ID, f.service.clients.Self())
}

// reconnected makes this site remember that a copy which is empty was let in again: said
// before the first sync begins, because a copy that is not empty is believed to be
// disconnected still.
func (f *follower) reconnected(ctx context.Context) error {
	f.disconnected.Store(false)
	position := f.position(events.Mark{})
	position.Registered = true
	return f.dir.Tenure.Announce(ctx, position)
}
