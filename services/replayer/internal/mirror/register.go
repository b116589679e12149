package mirror

import (
	"context"
	"errors"

	"tidemark/events"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/services/replayer/internal/follow"
)

// join registers this site at a source. It does not register at one that has diverged from this copy, which would
// retain its journal for nothing.
func (s *Selector) join(ctx context.Context, own *follow.Copy, src *Remote) error {
	s.departures.cancel(s.Dir.ID, src.SiteID)
	if src.registered {
		return src.OpenJournalV010(ctx)
	}
	err := s.compare(ctx, own, src)
	sourceLags := errors.Is(err, errAhead)
	switch {
	case sourceLags && !s.journalCovers(ctx, own, src):
		err = awaitSource(ctx, err)
	case err == nil, sourceLags:
		if err = s.Slot.Await(ctx, src.Source, own.Replica); err != nil {
			return err
		}
		err = src.Register(ctx, own.Tail.Marks().Committed, own.Unsynced())
		if errors.Is(err, follow.ErrDisconnected) && !own.Unsynced() {
			err = s.retryRegister(ctx, own, src)
		}
	}
	if err == nil {
		err = src.OpenJournalV010(ctx)
	}
	if previous := s.Last(); err == nil && previous != nil && previous.SiteID != src.SiteID {
		s.leaveFormer(previous)
	}
	return err
}

// resumed is the reply of a source to a repeated registration.
type resumed struct {
	directory events.DirectoryID // its ID at the source
	begin     host.SyncBeginReply
}

// resume registers at the previous source on condition that its history includes this copy's end, which the source
// checks. That lets the registration share a round trip with the query for the source's state. It returns nil if the
// steps have to be taken one by one.
func (s *Selector) resume(ctx context.Context, own *follow.Copy, src *Remote) *resumed {
	last := s.Last()
	if own == nil || own.Unsynced() || last == nil || last.SiteID != src.SiteID {
		return nil
	}
	tip := host.TipOf(own.Replica)
	if tip == nil {
		return nil
	}
	s.departures.cancel(s.Dir.ID, src.SiteID)
	begin, err := follow.Call[host.SyncBeginReply](ctx, src.OnSameLink(last.Directory), api.SyncBegin, api.SyncBeginRequest{
		Client: src.Client, Site: src.ClientSite, Mark: own.Tail.Marks().Committed, Tip: tip,
	})
	if err != nil || !begin.Linked || begin.Disconnected {
		return nil
	}
	return &resumed{last.Directory, begin}
}

// retryRegister checkpoints and registers again at a source that lacks the messages after this copy's last checkpoint,
// because the copy may then need fewer. A follower's journal starts at its own first sync and can lack messages that
// the primary has, so only the primary's refusal is final.
func (s *Selector) retryRegister(ctx context.Context, own *follow.Copy, src *Remote) error {
	before := own.Tail.Marks().Committed
	if _, err := own.Tail.Commit(ctx); err != nil {
		return err
	}
	err := follow.ErrDisconnected
	if after := own.Tail.Marks().Committed; after != before {
		err = src.Register(ctx, after, false)
	}
	if errors.Is(err, follow.ErrDisconnected) && !src.primary {
		return errJournalTooShort
	}
	return err
}

// errJournalTooShort means that a site which is itself a follower lacks messages that this copy needs.
var errJournalTooShort = errors.New("its journal begins after the messages that this copy needs, and it is not the primary")
