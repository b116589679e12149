package mirror

import (
	"context"
	"errors"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/host/source"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/services/replayer/internal/follow"
)

// join makes src the source of the copy own. It compares the two histories, waits for its turn in the site's queue if
// the copy has to be filled, and registers this site as a follower at src. Then it unregisters at the previous source.
// It does not register at a source that has diverged from this copy, because that source would retain its journal
// needlessly.
func (s *Selector) join(ctx context.Context, own *follow.Copy, src *Remote) error {
	s.departures.cancel(s.Dir.Name, src.SiteID)
	// The source may have accepted the registration already, while its state was queried; see resume.
	if src.registered {
		return nil
	}
	err := s.compare(ctx, own, src)
	// A source that has applied less than this copy can still be followed, if its journal reaches this copy's end.
	sourceLags := errors.Is(err, errAhead)
	switch {
	case sourceLags && !s.journalCovers(ctx, own, src):
		err = awaitSource(ctx, err)
	case err == nil, sourceLags:
		if err = s.Slot.Await(ctx, src.Source, own.Store); err != nil {
			return err
		}
		err = src.Register(ctx, own.Applier.Marks().Committed, own.Unsynced())
		if errors.Is(err, follow.ErrDisconnected) && !own.Unsynced() {
			err = s.retryRegister(ctx, own, src)
		}
	}
	if err != nil {
		return err
	}

	if previous := s.Last(); previous != nil && previous.SiteID != src.SiteID {
		s.leaveFormer(previous)
	}
	return nil
}

// resumeReply is the reply of a source to a repeated registration.
type resumeReply struct {
	directory events.DirectoryID // its ID at the source
	begin     source.SyncBeginReply
}

// resume registers at the previous source on condition that its history includes this copy's end, which the source
// checks. That lets the registration share a round trip with the query for the source's state. It returns nil if this
// shortcut does not apply or fails; join then compares and registers.
func (s *Selector) resume(ctx context.Context, own *follow.Copy, src *Remote) *resumeReply {
	last := s.Last()
	sameSource := last != nil && last.SiteID == src.SiteID
	if own == nil || own.Unsynced() || !sameSource {
		return nil
	}
	tip := host.TipOf(own.Store)
	if tip == nil {
		return nil
	}
	s.departures.cancel(s.Dir.Name, src.SiteID)
	begin, err := source.SyncBegin.Call(ctx, src.OnSameLink(last.Directory), api.SyncBeginRequest{
		Follower: src.Follower, Site: src.FollowerSite, Mark: own.Applier.Marks().Committed, Tip: tip,
	})
	if err != nil || !begin.Linked || begin.Disconnected {
		return nil
	}
	return &resumeReply{last.Directory, begin}
}

// retryRegister is called when a source has refused to register this copy, because it lacks the messages after the
// copy's last checkpoint. It makes a new checkpoint and registers again, since the copy may then need fewer messages.
//
// Only a refusal by the primary disconnects the copy. Another replica's journal starts at that replica's first sync,
// and can lack messages that the primary still has. Its refusal is returned as errJournalTooShort.
func (s *Selector) retryRegister(ctx context.Context, own *follow.Copy, src *Remote) error {
	before := own.Applier.Marks().Committed
	if _, err := own.Applier.Commit(ctx); err != nil {
		return err
	}
	err := follow.ErrDisconnected // the refusal stands unless the mark has advanced
	if after := own.Applier.Marks().Committed; after != before {
		err = src.Register(ctx, after, false)
	}
	if errors.Is(err, follow.ErrDisconnected) && !src.primary {
		if src.inContact && !src.hasRivals { // no other peer can supply the missing messages
			return hints.Errorf("%w; `%s` brings it back", errJournalTooShort, hints.Resync(s.Dir.Name, s.Dir.Here(), src.primarySite))
		}
		return errJournalTooShort
	}
	return err
}

// errJournalTooShort means that a site which is itself a follower lacks messages that this copy needs.
var errJournalTooShort = errors.New("its journal begins after the messages that this copy needs, and it is not the primary")

// ErrFollowsAgain cancels a departure because the directory registers at that source again.
var ErrFollowsAgain = errors.New("the directory is followed there again")

// Departures tracks the pending requests that unregister this node at former sources. Such a request may take
// arbitrarily long, and must never remove a later registration. So registering again cancels a request that was not
// sent yet, and a request that was sent is conditional on the source's last record of this follower (see
// [follow.Source.Unregister]).
type Departures struct {
	mu      sync.Mutex
	pending map[departureKey]*departure
}

// departureKey is a directory of this site and the UUID of the site where it was followed. It has the name, because a
// replica that is added again has a new ID, but the same record at the source.
type departureKey struct {
	directory events.DirectoryName
	peer      string
}

type departure struct{ cancel context.CancelCauseFunc }

// Begin records a departure: a pending request to unregister the directory at peer, a former source. The request must
// use the returned context, which ends when the directory is about to register at peer again. Call end when the request
// is over.
func (d *Departures) Begin(ctx context.Context, name events.DirectoryName, peer string) (inner context.Context, end func()) {
	inner, cancel := context.WithCancelCause(ctx)
	key := departureKey{name, peer}
	mine := &departure{cancel}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.pending == nil {
		d.pending = map[departureKey]*departure{}
	}
	if before := d.pending[key]; before != nil {
		// Once the earlier request is replaced in d.pending, nothing could cancel it any more. It might then remove a later
		// registration, so it is cancelled now.
		before.cancel(ErrFollowsAgain)
	}
	d.pending[key] = mine
	return inner, func() {
		cancel(nil)
		d.mu.Lock()
		defer d.mu.Unlock()
		if d.pending[key] == mine {
			delete(d.pending, key)
		}
	}
}

// cancel ends a pending departure, if there is one.
func (d *Departures) cancel(name events.DirectoryName, peer string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if l := d.pending[departureKey{name, peer}]; l != nil {
		l.cancel(ErrFollowsAgain)
	}
}

// Len returns the number of pending departures.
func (d *Departures) Len() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.pending)
}

// Depart unregisters this node at the last source, so that the source's journal no longer waits for it. It does so in
// the background unless wait is set. A release for a promotion must not wait, because the source may be gone.
//
// Depart does nothing if the primary has removed the directory. It also does nothing if another local pool now follows
// the same remote pool, because that pool's replica is registered there under the same name.
func (s *Selector) Depart(ctx context.Context, wait bool) {
	last := s.Last()
	if last == nil || s.Dir.Settings().HasEnded() || s.Dir.Service.Followers.Peers.HasSuccessor(last.Peer) {
		return
	}
	if !wait {
		ctx = s.background.Context()
	}
	ctx, end := s.departures.Begin(ctx, s.Dir.Name, last.SiteID)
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

// leaveFormer unregisters this node at the previous source in the background. It retries while that site is a peer,
// because the site may be unreachable.
func (s *Selector) leaveFormer(from *Remote) {
	ctx, end := s.departures.Begin(s.background.Context(), s.Dir.Name, from.SiteID)
	s.background.Go(func() {
		defer end()
		// The search for a source has just registered there again, without waiting for the reply (see resume). That
		// registration may arrive after the first departure, so the loop repeats the departure.
		_ = s.unregister(ctx, from)
		wait.Sleep(ctx, s.Dir.Timeouts.OtherPeers)
		for ctx.Err() == nil && s.Dir.Service.Followers.Peers.Has(s.Dir.Name.Pool, from.SiteID) {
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
