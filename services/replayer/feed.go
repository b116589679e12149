package replayer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/proto/api"
	"tidemark/internal/store/applier"
)

// heldAgainWait is the pause between requests for a feed while the source hands the directory over.
const heldAgainWait = 100 * time.Millisecond

// fedOn calls ask until somebody feeds on, or it is time to look for a source anew.
func fedOn(ctx context.Context, src *source, why error, ask func() (*feed.Feed, error)) (*feed.Feed, error) {
	if fault.CodeOf(why) != fault.NotReady || errors.Is(why, errLookAgain) {
		return nil, fmt.Errorf("site %s: %w", src.site, why)
	}
	for began := time.Now(); ; wait.Sleep(ctx, heldAgainWait) {
		again, err := ask()
		switch code := fault.CodeOf(err); {
		case err == nil:
			return again, nil
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case errors.Is(err, errLookAgain):
			return nil, err
		case code != fault.NotReady && code != fault.Timeout, time.Since(began) > src.timeouts.Handover, src.ended.Err() != nil:
			return nil, fmt.Errorf("site %s: %w: %s", src.site, errLookAgain, err.Error()) // what that means is found out then
		}
	}
}

// hearFeed takes the heads of a source that feeds.
func (f *following) hearFeed(ctx context.Context) error {
	ask := func() (*feed.Feed, error) {
		heads, _, err := f.src.askFeed(ctx, api.FeedRequest{}, feed.Part{})
		return heads, err
	}
	heads, err := ask()
	for err == nil {
		if err = f.takeHeads(ctx, heads); err != nil && ctx.Err() == nil {
			heads, err = fedOn(ctx, f.src, err, ask)
		}
	}
	return err
}

func (f *following) takeHeads(ctx context.Context, heads *feed.Feed) error {
	defer heads.Close()
	f.standing.hearing.setFeed(heads)
	defer f.standing.hearing.setFeed(nil)
	for {
		head, err := heads.NextHead(ctx)
		if err != nil {
			return err
		}
		if err := f.heardHead(head.HeadAdvanced, head.At); err != nil {
			return err
		}
		if f.reading.Load() {
			f.own.inbox.allow(head.Safe.Position)
		}
	}
}

// openJournalFeed asks a source for its journal, from where it continues this copy's. Errors are
// those of [applier.Find].
func (f *following) openJournalFeed(ctx context.Context, mark events.Mark) (*feed.Feed, error) {
	journal, reply, err := f.src.askFeed(ctx, api.FeedRequest{Journal: true, Mark: mark}, f.bookmark.begun)
	if err != nil {
		return nil, err
	}
	f.bookmark.begun = feed.Part{}
	switch reply.Relation {
	case api.FeedGoesOn:
		if !f.src.made.IsZero() && !reply.Made.Equal(f.src.made) {
			journal.Close()
			return nil, errMoved
		}
		if reply.End != (events.Mark{}) {
			journal.Close()
			return nil, &shorterError{mark, reply.End}
		}
		f.src.made = reply.Made
		return journal, nil
	case api.FeedShorter:
		return nil, &shorterError{mark, reply.End}
	case api.FeedTrimmed:
		return nil, fmt.Errorf("it begins behind %v: %w", mark.Position, applier.ErrTrimmed)
	case api.FeedParted:
		return nil, fmt.Errorf("at %v, where this copy ends: %w", mark.Position, applier.ErrDiverged)
	}
	return nil, fault.New(fault.Corrupt, "the source says %q of its journal", reply.Relation)
}

// shorterError says that a source's journal ends before this copy's.
type shorterError struct{ ours, theirs events.Mark }

// Error implements error.
func (e *shorterError) Error() string {
	return fmt.Sprintf("it ends at %v, and this copy at %v", e.theirs.Position, e.ours.Position)
}

// Is matches [applier.ErrAhead] and [applier.ErrDiverged], as [applier.Find] has it.
func (e *shorterError) Is(target error) bool {
	return target == applier.ErrAhead || target == applier.ErrDiverged
}

// readFeed takes the messages of a source's journal until ctx or the feed ends.
func (f *following) readFeed(ctx context.Context, journal *feed.Feed) (err error) {
	for err == nil {
		if err = f.takeMessages(ctx, journal); err != nil && ctx.Err() == nil {
			journal, err = fedOn(ctx, f.src, err, func() (*feed.Feed, error) { return f.openJournalFeed(ctx, f.own.inbox.last()) })
		}
	}
	return err
}

func (f *following) takeMessages(ctx context.Context, journal *feed.Feed) error {
	defer func() { f.bookmark.begun = journal.Close() }()
	f.standing.setComing(journal)
	defer f.standing.setComing(nil)
	for {
		journal.SetRoom(f.src.rate.room())
		m, err := journal.Next(ctx)
		if err != nil {
			return err
		}
		if err := f.receive(ctx, m); err != nil {
			if errors.Is(err, events.ErrCorrupt) { // perhaps it was put together of two
				return fmt.Errorf("%w: %w", errLookAgain, err)
			}
			return err
		}
		if head := f.Head(); head != nil { // which may have come before the message
			f.own.inbox.allow(head.Safe.Position)
		}
	}
}
