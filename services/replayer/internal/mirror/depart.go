package mirror

import (
	"context"
	"errors"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
)

// ErrFollowsAgain cancels a departure because the directory registers at that source again.
var ErrFollowsAgain = errors.New("the directory is followed there again")

// Departures tracks the pending requests that unregister this node at former sources. Such a request may take
// arbitrarily long, and must never remove a later registration. So registering again cancels a request that was not
// sent yet, and a request that was sent is conditional on the source's last record of this client (see
// [startFollower.Source.Unregister]).
type Departures struct {
	mu      sync.Mutex
	pending map[departureKey]*departure
}

// departureKey is a directory of this site and the UUID of the site where it was followed.
type departureKey struct {
	directory events.DirectoryID
	peer      string
}

type departure struct{ cancel context.CancelCauseFunc }

// Begin records a departure. The returned context ends when the directory is about to register at peer again.
func (d *Departures) Begin(ctx context.Context, id events.DirectoryID, peer string) (inner context.Context, end func()) {
	inner, cancel := context.WithCancelCause(ctx)
	key, l := departureKey{id, peer}, &departure{cancel}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.pending == nil {
		d.pending = map[departureKey]*departure{}
	}
	if before := d.pending[key]; before != nil {
		before.cancel(ErrFollowsAgain) // or it could remove a later registration
	}
	d.pending[key] = l
	return inner, func() {
		cancel(nil)
		d.mu.Lock()
		defer d.mu.Unlock()
		if d.pending[key] == l {
			delete(d.pending, key)
		}
	}
}

// cancel ends a pending departure, if there is one.
func (d *Departures) cancel(id events.DirectoryID, peer string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if l := d.pending[departureKey{id, peer}]; l != nil {
		l.cancel(ErrFollowsAgain)
	}
}

// Len returns the number of pending departures.
func (d *Departures) Len() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.pending)
}

// Depart unregisters this node at the last source, in the background unless wait is set. A copy that is being promoted
// does not wait, because its source may be gone.
func (s *Selector) Depart(ctx context.Context, wait bool) {
	last := s.Last()
	if last == nil || s.Dir.Service.Clients.Peers.Succeeded(last.Peer) {
		return
	}
	if !wait {
		ctx = s.background.Context()
	}
	ctx, end := s.departures.Begin(ctx, s.Dir.ID, last.SiteID)
	leave := func() {
		defer end()
		s.Leave(ctx, last)
	}
	if wait {
		leave()
		return
	}
	s.background.Go(leave)
}

// Leave unregisters this node at a source, and logs a failure.
func (s *Selector) Leave(ctx context.Context, last *Remote) {
	err := s.unregister(ctx, last)
	if err != nil && !errors.Is(context.Cause(ctx), ErrFollowsAgain) {
		s.Dir.Log.Warn("unregistering at the source failed; its journal waits for this site until the peer is removed there",
			"site", last.Site, "error", err)
	}
}

// unregister makes one attempt to unregister this node at a source.
func (s *Selector) unregister(ctx context.Context, last *Remote) error {
	src, err := s.dial(ctx, last.Peer)
	if err != nil {
		return err
	}
	defer src.Close()
	src.Directory = last.Directory
	return src.Unregister(ctx)
}

// leaveFormer unregisters this node at the previous source in the background. It retries, because that site may be
// unreachable.
func (s *Selector) leaveFormer(from *Remote) {
	ctx, end := s.departures.Begin(s.background.Context(), s.Dir.ID, from.SiteID)
	s.background.Go(func() {
		defer end()
		// The search for a source has just registered there again, without waiting for the reply (see resume). That
		// registration may arrive after the first departure, so the loop repeats the departure.
		_ = s.unregister(ctx, from)
		wait.Sleep(ctx, s.Dir.Timeouts.OtherPeers)
		for ctx.Err() == nil && s.Dir.Service.Clients.Peers.Has(s.Dir.Name.Pool, from.SiteID) {
			err := s.unregister(ctx, from)
			if err == nil || errors.Is(context.Cause(ctx), ErrFollowsAgain) {
				return
			}
			s.Dir.Log.Debug("unregistering at the former source failed", "site", from.Site, "error", err)
			wait.Sleep(ctx, wait.Jitter(leaveRetryInterval))
		}
	})
}

// leaveRetryInterval is the pause between attempts to unregister at a former source.
const leaveRetryInterval = 20 * time.Second
