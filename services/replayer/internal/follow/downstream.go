package follow

import (
	"context"
	"time"

	"tidemark/events"
)

// downstreamStalls is for how many stall timeouts a full journal waits for a follower that commits nothing.
const downstreamStalls = 3

// downstreamWatch frees a replica's full journal of its own followers that have stopped. Without it, one dead site or
// node would stop this replica too, for good.
type downstreamWatch struct {
	dir       *Directory
	since     time.Time                  // when positions were read
	positions map[string]events.Position // by follower
}

// check is called repeatedly while the journal is full. committed is the commit position of this node's copy.
func (w *downstreamWatch) check(ctx context.Context, committed events.Position) {
	if time.Since(w.since) < downstreamStalls*w.dir.Timeouts.Stall {
		return
	}

	w.since = time.Now()
	for _, f := range w.observe(w.dir.Service.Followers.Others(w.dir.ID), committed) {
		w.dir.Log.Warn("the journal is full, and gives up a client that has stopped", "client", f.Client)
		if err := w.release(ctx, f); err != nil {
			w.dir.Log.Warn("giving up the client failed; the next check tries again", "client", f.Client, "error", err)
		}
	}
}

// observe records the positions of the followers that keep the journal from being trimmed up to committed. It returns
// those of them that were at the same position in the previous call.
func (w *downstreamWatch) observe(followers []events.PositionCommitted, committed events.Position) (stopped []events.PositionCommitted) {
	before := w.positions
	w.positions = map[string]events.Position{}
	for _, f := range followers {
		if f.State != events.ClientConnected || f.Mark.Position >= committed {
			continue
		}
		w.positions[f.Client] = f.Mark.Position
		if last, known := before[f.Client]; known && last == f.Mark.Position {
			stopped = append(stopped, f)
		}
	}
	return stopped
}

// release makes the journal stop waiting for a follower. Another site is only unregistered, because it may catch up
// from the primary, and must be able to follow this site again then.
func (w *downstreamWatch) release(ctx context.Context, f events.PositionCommitted) error {
	if err := w.dir.Token.Check(ctx); err != nil { // another node may host the directory by now
		return err
	}
	s := w.dir.Service
	if f.Site == s.Node.Site.UUID {
		_, err := s.Followers.Disconnect(ctx, s.Bus, w.dir.ID, f.Client)
		return err
	}
	return s.Followers.Unregister(ctx, s.Bus, w.dir.ID, f.Client)
}
