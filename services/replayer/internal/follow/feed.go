package follow

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/proto/api"
	"tidemark/internal/store/applier"
)

// handoverRetryInterval is the pause between requests for a feed while the source hands the directory over.
const handoverRetryInterval = 100 * time.Millisecond

// reopenFeed handles the error cause, which ended a feed. If the source is moving the directory to another host, it
// calls open until the new host continues the feed, or returns [ErrReconnect]. It returns any other cause wrapped.
func reopenFeed(ctx context.Context, src *Source, cause error, open func() (*feed.Feed, error)) (*feed.Feed, error) {
	if fault.CodeOf(cause) != fault.NotReady || errors.Is(cause, ErrReconnect) {
		return nil, fmt.Errorf("site %s: %w", src.Site, cause)
	}
	if src.OnInterrupted != nil {
		src.OnInterrupted()
	}

	began := time.Now()
	for {
		reopened, err := open()
		code := fault.CodeOf(err)
		transient := code == fault.NotReady || code == fault.Timeout
		switch {
		case err == nil:
			return reopened, nil
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case errors.Is(err, ErrReconnect):
			return nil, err
		case !transient, time.Since(began) > src.Timeouts.Handover, src.Ended.Err() != nil:
			return nil, prose.Errorf("site %s: %w: %s", src.Site, ErrReconnect, err) // the selection classifies the error
		}
		wait.Sleep(ctx, handoverRetryInterval)
	}
}

// receiveHeads opens a feed of the source's heads (its reports of where its journal ends), and processes them until an
// error occurs or ctx ends. If the source moves the directory to another host, the feed is reopened.
func (s *Session) receiveHeads(ctx context.Context) error {
	open := func() (*feed.Feed, error) {
		heads, _, err := s.Source.openFeed(ctx, api.FeedRequest{}, feed.Part{})
		return heads, err
	}
	heads, err := open()
	for err == nil {
		if err = s.readHeads(ctx, heads); err != nil && ctx.Err() == nil {
			heads, err = reopenFeed(ctx, s.Source, err, open)
		}
	}
	return err
}

// readHeads processes the source's heads (its reports of where its journal ends) from one feed. Each head updates the
// lag, and says which received messages are durable at the source and so may be stored here. At the first error,
// readHeads closes the feed and returns.
func (s *Session) readHeads(ctx context.Context, heads *feed.Feed) error {
	defer heads.Close()
	s.Status.Primary.setFeed(heads)
	defer s.Status.Primary.setFeed(nil)
	for {
		head, err := heads.NextHead(ctx)
		if err != nil {
			return err
		}
		if err := s.handleHead(head.HeadAdvanced, head.At); err != nil {
			return err
		}
		if !head.HeldSince.IsZero() {
			// A busy source has held this head back, so the entries that it reports may be as old as HeldSince.
			s.Status.Primary.limitCaughtUp(head.HeldSince)
		}
		if s.reading.Load() {
			s.Copy.Inbox.markSafe(head.Safe.Position)
		}
	}
}

// openJournalFeed opens a feed of the source's journal that begins with the message after mark. It fails if that
// journal ends before mark, has been trimmed past mark, or has a different history. It returns [ErrJournalChanged] if
// the journal has been recreated since the previous feed from this source.
func (s *Session) openJournalFeed(ctx context.Context, mark events.Mark) (*feed.Feed, error) {
	journal, reply, err := s.Source.openFeed(ctx, api.FeedRequest{Journal: true, Mark: mark}, s.Bookmark.partial)
	if err != nil {
		return nil, err
	}
	s.Bookmark.partial = feed.Part{}
	switch reply.Relation {
	case api.FeedContinues:
		if !s.Source.journalCreated.IsZero() && !reply.Made.Equal(s.Source.journalCreated) {
			journal.Close()
			return nil, ErrJournalChanged
		}
		if reply.End != (events.Mark{}) {
			journal.Close()
			return nil, &shorterError{copyEnd: mark, sourceEnd: reply.End}
		}
		s.Source.journalCreated = reply.Made
		return journal, nil
	case api.FeedShorter:
		return nil, &shorterError{copyEnd: mark, sourceEnd: reply.End}
	case api.FeedTrimmed:
		return nil, fmt.Errorf("it begins after %v: %w", mark.Position, applier.ErrTrimmed)
	case api.FeedDiverged:
		return nil, fmt.Errorf("at %v, where this copy ends: %w", mark.Position, applier.ErrDiverged)
	}
	return nil, fault.New(fault.Corrupt, "the source reports the unknown journal relation %q", reply.Relation)
}

// shorterError means that a source's journal ends before this copy's.
type shorterError struct{ copyEnd, sourceEnd events.Mark }

// Error implements error.
func (e *shorterError) Error() string {
	return fmt.Sprintf("it ends at %v, and this copy at %v", e.sourceEnd.Position, e.copyEnd.Position)
}

// Is matches [applier.ErrAhead] and [applier.ErrDiverged], like the error of [applier.Find].
func (e *shorterError) Is(target error) bool {
	return target == applier.ErrAhead || target == applier.ErrDiverged
}

// readFeed receives the messages of the source's journal until ctx ends, or the feed ends and cannot be reopened.
func (s *Session) readFeed(ctx context.Context, journal *feed.Feed) (err error) {
	open := func() (*feed.Feed, error) { return s.openJournalFeed(ctx, s.Copy.Inbox.Last()) }
	for err == nil {
		if err = s.readMessages(ctx, journal); err != nil && ctx.Err() == nil {
			journal, err = reopenFeed(ctx, s.Source, err, open)
		}
	}
	return err
}

// readMessages receives journal messages from one feed until the first error. It then closes the feed, and saves any
// partly received message in the session's bookmark, so that the next feed can continue in the middle of that message.
func (s *Session) readMessages(ctx context.Context, journal *feed.Feed) error {
	defer func() { s.Bookmark.partial = journal.Close() }()
	s.Status.setJournalFeed(journal)
	defer s.Status.setJournalFeed(nil)
	for {
		journal.SetBufferLimit(s.Source.rate.bufferBytes())
		m, err := journal.Next(ctx)
		if err != nil {
			return err
		}
		if err := s.receive(ctx, m); err != nil {
			// A message that was continued from an earlier feed may consist of parts of two different messages. So a corrupt
			// message is a reason to reconnect, and does not prove damage at the source.
			if errors.Is(err, events.ErrCorrupt) {
				return fmt.Errorf("%w: %w", ErrReconnect, err)
			}
			return err
		}
		if head := s.Head(); head != nil { // the head may have arrived before the message
			s.Copy.Inbox.markSafe(head.Safe.Position)
		}
	}
}

// headPollInterval is how often awaitHead checks for the first head.
const headPollInterval = 20 * time.Millisecond

// handleHead processes a head, the source's report of where its journal ends, which arrived at the time at. It records
// the head for computing the lag. If the head asks for confirmations (synchronous mirroring) or for a checkpoint, it
// starts them. It returns [ErrReconnect] if the head says that the source's journal no longer waits for this copy.
func (s *Session) handleHead(head *events.HeadAdvanced, at time.Time) error {
	applied := s.Copy.Applier.Marks().Applied
	if s.Copy.Borrowed() { // during a resync the lag is that of the old copy, however far the staging copy has come
		applied = s.Status.Marks().Applied
	}
	s.Status.Primary.recordHead(applied.Position, head, at)
	before := s.head.Swap(head)
	wasConfirming := before != nil && before.Confirm
	if head.Confirm && !wasConfirming {
		s.confirmRequested.notify()
	}
	s.Copy.Applier.SetSourceHead(head.Safe)
	if head.Pressed { // the source asks for a checkpoint here, so that it can trim its journal
		s.Copy.Applier.RequestCheckpoint()
	}
	if slices.Contains(head.Disconnected, s.Source.Follower) {
		// The next session registers again. That returns ErrDisconnected if this copy is still disconnected by then.
		return ErrReconnect
	}
	return nil
}

// awaitHead waits for the source's first head (its report of how far its journal is durable), but only if the last
// session ended while waiting for a new tag's claim. With a head from before reading begins, [Inbox.begin] can release
// the messages that precede the claim, so this session does not get stuck in the same way.
func (s *Session) awaitHead(ctx context.Context) {
	if !s.Bookmark.claimMissed.Swap(false) {
		return
	}
	for ctx.Err() == nil && s.Head() == nil {
		wait.Sleep(ctx, headPollInterval)
	}
}
