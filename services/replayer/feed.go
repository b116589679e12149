package replayer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/api"
	"tidemark/internal/beat"
	"tidemark/internal/fault"
	"tidemark/internal/feed"
	"tidemark/internal/tail"
)

// askFeed asks the source's holder to feed this site.
func (f *follower) askFeed(ctx context.Context, src *source, r api.FeedRequest, begun feed.Part) (*feed.Feed, api.FeedReply, error) {
	r.Client, r.Site = f.clientAt(src), f.siteAt(src)
	return src.link.Feeds.Open(ctx, r, begun, func(ctx context.Context, r api.FeedRequest) (api.FeedReply, error) {
		return askSource[api.FeedReply](ctx, src, api.SyncFeed, r)
	})
}

const (
	// heldAgainTime is how long is waited for another process at the source to feed on, when the
	// one that held the directory has let go of it, and heldAgainWait how often that is tried.
	heldAgainTime = 5 * time.Second
	heldAgainWait = 100 * time.Millisecond
)

// fedOn calls ask until somebody feeds on, or it is time to look for a source anew.
func fedOn(ctx context.Context, src *source, why error, ask func() (*feed.Feed, error)) (*feed.Feed, error) {
	if fault.CodeOf(why) != fault.NotReady || errors.Is(why, errLookAgain) {
		return nil, fmt.Errorf("site %s: %w", src.peer.Site, why)
	}
	for began := time.Now(); ; beat.Sleep(ctx, heldAgainWait) {
		again, err := ask()
		switch code := fault.CodeOf(err); {
		case err == nil:
			return again, nil
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case errors.Is(err, errLookAgain):
			return nil, err
		case code != fault.NotReady && code != fault.Timeout, time.Since(began) > heldAgainTime, src.ended.Err() != nil:
			return nil, fmt.Errorf("site %s: %w: %s", src.peer.Site, errLookAgain, err.Error()) // what that means is found out then
		}
	}
}

// hearFeed takes the heads of a source that feeds.
func (f *follower) hearFeed(ctx context.Context, own *ownCopy, src *source) error {
	ask := func() (*feed.Feed, error) {
		heads, _, err := f.askFeed(ctx, src, api.FeedRequest{}, feed.Part{})
		return heads, err
	}
	heads, err := ask()
	for err == nil {
		if err = f.takeHeads(ctx, own, src, heads); err != nil && ctx.Err() == nil {
			heads, err = fedOn(ctx, src, err, ask)
		}
	}
	return err
}

func (f *follower) takeHeads(ctx context.Context, own *ownCopy, src *source, heads *feed.Feed) error {
	defer heads.Close()
	f.setFeed(heads)
	defer f.setFeed(nil)
	for {
		head, err := heads.NextHead(ctx)
		if err != nil {
			return err
		}
		if err := f.heardHead(own, src, head.HeadAdvanced, head.At); err != nil {
			return err
		}
		if f.isReading() {
			own.inbox.allow(head.Safe.Position)
		}
	}
}

// setFeed says who tells heads; nil: nobody does any more.
func (f *follower) setFeed(heads *feed.Feed) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.keepStill()
	f.feed, f.toldAt = heads, time.Time{}
}

// openJournalFeed asks a source for its journal, from where it continues this copy's. Errors are
// those of [tail.Find].
func (f *follower) openJournalFeed(ctx context.Context, src *source, mark events.Mark) (*feed.Feed, error) {
	journal, reply, err := f.askFeed(ctx, src, api.FeedRequest{Journal: true, Mark: mark}, f.begun)
	if err != nil {
		return nil, err
	}
	f.begun = feed.Part{}
	switch reply.Relation {
	case api.FeedGoesOn:
		if !src.made.IsZero() && !reply.Made.Equal(src.made) {
			journal.Close()
			return nil, errMoved
		}
		src.made = reply.Made
		return journal, nil
	case api.FeedShorter:
		return nil, &shorterError{mark, reply.End}
	case api.FeedTrimmed:
		return nil, fmt.Errorf("it begins behind %v: %w", mark.Position, tail.ErrTrimmed)
	case api.FeedParted:
		return nil, fmt.Errorf("at %v, where this copy ends: %w", mark.Position, tail.ErrDiverged)
	}
	return nil, fault.New(fault.Corrupt, "the source says %q of its journal", reply.Relation)
}

// shorterError says that a source's journal ends before this copy's.
type shorterError struct{ ours, theirs events.Mark }

// Error implements error.
func (e *shorterError) Error() string {
	return fmt.Sprintf("it ends at %v, and this copy at %v", e.theirs.Position, e.ours.Position)
}

// Is matches [tail.ErrAhead] and [tail.ErrDiverged], as [tail.Find] has it.
func (e *shorterError) Is(target error) bool {
	return target == tail.ErrAhead || target == tail.ErrDiverged
}

// readFeed takes the messages of a source's journal until ctx or the feed ends.
func (f *follower) readFeed(ctx context.Context, own *ownCopy, src *source, journal *feed.Feed) (err error) {
	for err == nil {
		if err = f.takeMessages(ctx, own, journal); err != nil && ctx.Err() == nil {
			journal, err = fedOn(ctx, src, err, func() (*feed.Feed, error) { return f.openJournalFeed(ctx, src, own.inbox.last()) })
		}
	}
	return err
}

func (f *follower) takeMessages(ctx context.Context, own *ownCopy, journal *feed.Feed) error {
	defer func() { f.begun = journal.Close() }()
	f.setComing(journal)
	defer f.setComing(nil)
	for {
		journal.SetRoom(f.rate.room())
		m, err := journal.Next(ctx)
		if err != nil {
			return err
		}
		if err := f.receive(ctx, own, m); err != nil {
			if errors.Is(err, events.ErrCorrupt) { // perhaps it was put together of two
				return fmt.Errorf("%w: %w", errLookAgain, err)
			}
			return err
		}
		if head := f.newestHead(); head != nil { // which may have come before the message
			own.inbox.allow(head.Safe.Position)
		}
	}
}

func (f *follower) setComing(journal *feed.Feed) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.coming = journal
}

// came returns how many bytes of the history are here, applied or not. Over a slow link the next
// message can be on its way for a minute.
func (f *follower) came() uint64 {
	f.mu.Lock()
	own, coming := f.own, f.coming
	f.mu.Unlock()
	if own == nil {
		return 0
	}
	bytes := own.received().Bytes
	if coming != nil {
		bytes += coming.Waiting()
	}
	return bytes
}

func (f *follower) newestHead() *events.HeadAdvanced {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.unread
}

// keepPeer ends a following that is not wanted here any more.
func (f *follower) keepPeer(ctx context.Context, src *source) error {
	for {
		if !f.service.clients.Peers.Has(f.dir.Name.Pool, src.peer.Peer) {
			return fault.New(fault.NotReady, "site %s is no peer of pool %s any more", src.peer.Site, f.dir.Name.Pool)
		}
		if err := f.mirrored(); err != nil {
			return err
		}
		if !beat.Sleep(ctx, beat.Until(admitAge)) {
			return nil
		}
	}
}
