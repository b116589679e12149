package follow

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// This file supports sources of earlier releases. Those of 0.1.0 have no feeds. JetStream delivers their journals over
// the same link, each up to 4 MiB at a time, and they publish a head of each directory every second.

// readJournalV060 opens a journal at the JetStream of a source up to release 0.6.0, whose host does not read it for
// others. It first checks that the directory is open there, because a later release's NATS would ignore the request.
func (s *Source) readJournalV060(ctx context.Context, stream string) (*bus.Log, error) {
	if err := api.SyncCheck.Do(ctx, s, api.SyncCheckRequest{Follower: s.Follower, Site: s.FollowerSite}); err != nil {
		return nil, err
	}
	return s.existingLog(ctx, stream)
}

// existingLog opens a journal at the source's JetStream.
func (s *Source) existingLog(ctx context.Context, stream string) (*bus.Log, error) {
	ctx, cancel := s.RequestContext(ctx, s.Timeouts.Request)
	defer cancel()
	return s.Link.Bulk.ExistingLog(ctx, stream)
}

// claimTimeout is how long heads may name a tag whose claim has not arrived. Then the source's journal is located
// again: it may have lost messages that were already read, and continued differently.
const claimTimeout = time.Second

// receiveHeadsV010 receives the heads (reports of where the journal ends) of a source of release 0.1.0, which publishes
// a head for each directory every second. A head's logged mark gives the lag, and its safe mark says which received
// messages may be stored. The function runs until ctx ends, and fails if the source falls silent.
func (s *Session) receiveHeadsV010(ctx context.Context) error {
	heads := make(chan *nats.Msg, 64)
	sub, err := s.Source.subscribeHeads(heads)
	if err != nil {
		return fmt.Errorf("listen to heads: %w", err)
	}
	defer func() { _ = sub.Unsubscribe() }() // fails only with the connection
	quiet := time.NewTimer(s.Source.timeout(s.Source.Timeouts.SourceSilence))
	defer quiet.Stop()
	for {
		select {
		case msg := <-heads:
			quiet.Reset(s.Source.timeout(s.Source.Timeouts.SourceSilence))
			if err := s.handleHeadV010(msg.Data); err != nil {
				return err
			}
		case <-quiet.C:
			return fmt.Errorf("no message from site %s for %s: %w", s.Source.Site, s.Source.Timeouts.SourceSilence, errLost)
		case <-s.Source.Ended.Done():
			return fmt.Errorf("site %s: %w", s.Source.Site, errLost)
		case <-ctx.Done():
			return nil
		}
	}
}

// handleHeadV010 processes one encoded head (a report of where the journal ends) of a source of release 0.1.0. If heads
// have named a newer tag for claimTimeout and that tag's claim has still not arrived, it returns [ErrReconnect]. The
// source may then have lost messages that were already read, so the place to read from must be found again.
func (s *Session) handleHeadV010(data []byte) error {
	fact, err := events.Unmarshal(data)
	if err != nil {
		return fmt.Errorf("head of the source: %w", err)
	}
	head, ok := fact.(*events.HeadAdvanced)
	if !ok {
		return fault.New(fault.Corrupt, "the source sent a %s instead of a head", fact.Kind())
	}
	if err := s.handleHead(head, time.Now()); err != nil {
		return err
	}
	awaitsClaim := s.reading.Load() && s.Copy.Inbox.markSafe(head.Safe.Position)
	if !awaitsClaim {
		s.Bookmark.claimAwaitedSince = time.Time{}
		return nil
	}
	if s.Bookmark.claimAwaitedSince.IsZero() {
		s.Bookmark.claimAwaitedSince = time.Now()
	}
	if time.Since(s.Bookmark.claimAwaitedSince) > claimTimeout {
		s.Bookmark.claimAwaitedSince = time.Time{}
		s.Bookmark.claimMissed.Store(true)
		return ErrReconnect
	}
	return nil
}

// readJournal receives the journal of a source of release 0.1.0 through JetStream, beginning at the sequence number
// from. If from is that of the last message that the copy has stored, the message is only compared with what the copy
// has. That verifies, without an extra round trip, that the source's journal is unchanged. If the message differs or is
// gone, readJournal returns [ErrJournalChanged].
func (s *Session) readJournal(ctx context.Context, from uint64) error {
	rereading := from == s.Source.resumeAt.sequence
	err := s.Source.Journal.Follow(ctx, from, func(m bus.Message) error {
		if err := s.Source.Link.FeedLane.Take(ctx, int64(len(m.Data))); err != nil {
			return err
		}
		if !rereading {
			return s.receive(ctx, m)
		}
		rereading = false
		if message, err := events.DecodeJournal(m.Data); err != nil || !message.Ends().Same(s.Source.resumeAt.ends) {
			return ErrJournalChanged
		}
		return nil
	})
	var gap *bus.GapError
	if rereading && errors.As(err, &gap) {
		return ErrJournalChanged
	}
	return err
}

// subscribeHeads subscribes to the heads of a source without feeds.
func (s *Source) subscribeHeads(heads chan *nats.Msg) (*nats.Subscription, error) {
	return s.Link.Talk.Conn().ChanSubscribe(events.HeadSubject(s.Directory), heads)
}

// OpenJournalIfV010 opens the journal of a source of release 0.1.0, which has no feeds. It does nothing for later
// releases.
func (s *Source) OpenJournalIfV010(ctx context.Context) (err error) {
	if s.Registration.Feeds {
		return nil
	}
	if s.Journal == nil || s.Journal.Name() != s.Registration.Stream {
		s.Journal, err = s.existingLog(ctx, s.Registration.Stream)
	}
	return err
}

// Preopen opens the journal that the last session read through JetStream, if src is the same site as then, and sets
// src.Journal. If that journal was not recreated and still reaches the last stored message, it also sets src.resumeAt
// to that message. Preopen runs in parallel with the request for the source's state, which saves a round trip.
func (b *Bookmark) Preopen(ctx context.Context, src *Source) {
	at := b.stored
	if at.siteID != src.SiteID || at.created.IsZero() { // zero: the journal was read through a feed
		return
	}
	journal, err := src.existingLog(ctx, at.stream)
	if err != nil {
		return // the error recurs if it matters
	}
	src.Journal = journal
	if created, last := journal.Opened(); created.Equal(at.created) && last >= at.sequence {
		src.resumeAt = at
	}
}

// resumeSequence returns the JetStream sequence number at which a copy that ends at mark starts reading the source's
// journal. Normally that is the message after mark. But if [Bookmark.Preopen] has remembered the message that ends at
// mark, the result is that message itself. [Session.readJournal] then verifies it, and does not store it again.
func (b *Bookmark) resumeSequence(ctx context.Context, src *Source, mark events.Mark) (uint64, error) {
	if src.resumeAt.stream == src.Registration.Stream && src.resumeAt.ends.Same(mark) && mark != (events.Mark{}) {
		return src.resumeAt.sequence, nil // readJournal checks that the message is still there
	}
	src.resumeAt = location{}
	at := b.stored
	sameJournal := at.siteID == src.SiteID && at.stream == src.Registration.Stream
	endsAtMark := at.sequence > 0 && at.ends.Same(mark)
	if sameJournal && endsAtMark && JournalHas(ctx, src.Journal, at.sequence, at.ends) {
		return at.sequence + 1, nil // where the object copy began
	}
	return applier.Find(ctx, src.Journal, mark)
}

// isMirroringOffThere reports whether err is another site's refusal because mirroring is disabled at that site. It
// matches the text, because no release gives this refusal an error code of its own.
func isMirroringOffThere(err error) bool {
	return err != nil && strings.HasSuffix(err.Error(), " is disabled there")
}
