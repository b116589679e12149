package replayer

import (
	"context"
	"errors"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
)

// errFollowsAgain says that a source need not be told any more that this site left.
var errFollowsAgain = errors.New("the directory is followed there again")

// departures are the sources that are being told that this node needs nothing of them any
// more. That may take as long as it likes, so it must never be said of a registration that
// comes later: registering anew stops what was not said yet, and what was is said over the
// source's last word on this client as it was before (see [source.sayRemoved]).
type departures struct {
	mu sync.Mutex
	of map[departure]*leaving
}

// departure names a directory of this site and the site that it was followed at, by UUID.
type departure struct {
	directory events.DirectoryID
	peer      string
}

type leaving struct{ cancel context.CancelCauseFunc }

// begin returns a context that ends when the directory is about to be followed there again.
func (d *departures) begin(ctx context.Context, id events.DirectoryID, peer string) (inner context.Context, end func()) {
	inner, cancel := context.WithCancelCause(ctx)
	key, l := departure{id, peer}, &leaving{cancel}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.of == nil {
		d.of = map[departure]*leaving{}
	}
	if before := d.of[key]; before != nil {
		before.cancel(errFollowsAgain) // or it would speak of a later registration
	}
	d.of[key] = l
	return inner, func() {
		cancel(nil)
		d.mu.Lock()
		defer d.mu.Unlock()
		if d.of[key] == l {
			delete(d.of, key)
		}
	}
}

// stop ends a departure, if there is one.
func (d *departures) stop(id events.DirectoryID, peer string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if l := d.of[departure{id, peer}]; l != nil {
		l.cancel(errFollowsAgain)
	}
}

// Len returns the number of pending departures.
func (d *departures) Len() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.of)
}

// depart tells the last source that this node needs nothing of it any more. What is
// to be promoted does not wait for that: its source may be gone.
func (f *finder) depart(ctx context.Context, wait bool) {
	last := f.Last()
	if last == nil || f.dir.Service.Clients.Peers.Succeeded(last.peer) {
		return
	}
	if !wait {
		ctx = f.background.Context()
	}
	ctx, end := f.departures.begin(ctx, f.dir.ID, last.siteID)
	leave := func() {
		defer end()
		f.leave(ctx, last)
	}
	if wait {
		leave()
		return
	}
	f.background.Go(leave)
}

// leave tells a source that this client is gone.
func (f *finder) leave(ctx context.Context, last *remote) {
	err := f.sayLeft(ctx, last)
	if err != nil && !errors.Is(context.Cause(ctx), errFollowsAgain) {
		f.dir.Log.Warn("the source was not told that this site stopped following; its journal waits for this site until the peer is removed there",
			"site", last.site, "error", err)
	}
}

// sayLeft does so once.
func (f *finder) sayLeft(ctx context.Context, last *remote) error {
	src, err := f.reach(ctx, last.peer)
	if err != nil {
		return err
	}
	defer src.close()
	src.directory = last.directory
	return src.sayRemoved(ctx)
}

// moveOn tells a site that was followed, and is no more, that it need not wait for this one:
// again and again, because it may be out of reach.
func (f *finder) moveOn(from *remote) {
	ctx, end := f.departures.begin(f.background.Context(), f.dir.ID, from.siteID)
	f.background.Go(func() {
		defer end()
		// The search for a source has just registered there again, without awaiting the answer
		// (see resume). That may arrive after the first departure, so the loop repeats it.
		_ = f.sayLeft(ctx, from)
		wait.Sleep(ctx, f.dir.timeouts.OtherPeers)
		for ctx.Err() == nil && f.dir.Service.Clients.Peers.Has(f.dir.Name.Pool, from.siteID) {
			err := f.sayLeft(ctx, from)
			if err == nil || errors.Is(context.Cause(ctx), errFollowsAgain) {
				return
			}
			f.dir.Log.Debug("the former source was not told that another is followed", "site", from.site, "error", err)
			wait.Sleep(ctx, wait.Jitter(moveOnWait))
		}
	})
}

// moveOnWait is how long is waited between tries to tell a former source.
const moveOnWait = 20 * time.Second
