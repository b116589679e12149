package follow

import (
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/host"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// receive puts a message of the source into the inbox, if it continues the previous one.
func (s *Session) receive(ctx context.Context, m bus.Message) error {
	message, err := events.DecodeJournal(m.Data)
	if err != nil {
		return fmt.Errorf("message %d: %w", m.Sequence, err)
	}
	last := s.Copy.Inbox.Last()
	switch {
	case message.Follows(last):
	case last.Same(s.Copy.Tail.Marks().Logged):
		return fmt.Errorf("message %d does not continue %v: %w", m.Sequence, last.Position, applier.ErrDiverged)
	default: // the source may have lost messages that are still in the inbox
		return ErrReconnect
	}
	if claim, ok := message.(*events.TagClaimed); ok && claim.Reason == events.TagLost {
		return fmt.Errorf("the primary has given up what its journal had lost, and its images may hold parts of that: %w", ErrDisconnected)
	}
	if err := s.Source.rate.take(ctx, len(m.Data)); err != nil {
		return err
	}
	err = s.Copy.Inbox.put(ctx, host.Message{Decoded: message, Data: m.Data, Sequence: m.Sequence})
	if errors.Is(err, errClaimBlocked) {
		s.Bookmark.claimMissed.Store(true)
	}
	return err
}

// storeSafe stores messages as the source reports them safe, until the source is demoted.
func (s *Session) storeSafe(ctx context.Context) error {
	var created time.Time
	if s.Source.Journal != nil {
		created, _ = s.Source.Journal.Opened()
	}
	for {
		r, err := s.Copy.Inbox.awaitSafe(ctx)
		if err != nil {
			return err
		}
		if err := s.Copy.storeOldest(ctx, r, s.Status.WhileFull); err != nil {
			return err
		}
		s.Bookmark.stored = location{s.Source.SiteID, s.Source.Registration.Stream, r.Sequence, r.Decoded.Ends(), created}
		s.syncForSource()
		claim, isClaim := r.Decoded.(*events.TagClaimed)
		if isClaim && claim.Reason == events.TagDemoted && s.Source.IsPrimary() {
			return ErrReconnect
		}
	}
}
