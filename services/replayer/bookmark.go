package replayer

import (
	"context"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/store/applier"
)

// bookmark is what one following leaves to the next, so that a lost link costs little. It needs no lock: a directory
// has one following at a time, and only missed is shared by the goroutines of that.
type bookmark struct {
	kept  place     // what was kept last of a source's journal
	begun feed.Part // what had come of a message when a feed ended
	hold  uint64    // what held the source's layers together when they were copied last; zero: not known

	mismatch events.Mark // the copy's end, if the last following found that the journal does not continue it

	aheadSince time.Time   // since when the source's heads name a tag whose claim has not come
	missed     atomic.Bool // such a claim did not come in time
}

// expect opens the journal that was followed last, while the source is asked how it stands:
// over a link each question takes a round trip.
func (b *bookmark) expect(ctx context.Context, src *source) {
	at := b.kept
	if at.siteID != src.siteID || at.made.IsZero() { // or it was fed
		return
	}
	journal, err := src.existingLog(ctx, at.stream)
	if err != nil {
		return // it will be met again, if it matters
	}
	src.journal = journal
	if made, last := journal.Opened(); made.Equal(at.made) && last >= at.sequence {
		src.from = at
	}
}

// whereIn returns the sequence of the message at a source that continues a history which
// ends at mark, or where the one that ends there was when it was kept.
func (b *bookmark) whereIn(ctx context.Context, src *source, mark events.Mark) (uint64, error) {
	if src.from.stream == src.begin.Stream && src.from.ends.Same(mark) && mark != (events.Mark{}) {
		return src.from.sequence, nil // which read finds out
	}
	src.from = place{}
	if at := b.kept; at.sequence > 0 && at.siteID == src.siteID && at.stream == src.begin.Stream && at.ends.Same(mark) && at.in(ctx, src.journal) {
		return at.sequence + 1, nil // where the copying began
	}
	return applier.Find(ctx, src.journal, mark)
}
