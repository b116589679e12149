package replayer

import (
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/mirror/feed"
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

// Sequence returns the sequence, in the source's journal, of the last message that the copy has. Zero means unknown.
func (b *bookmark) Sequence() uint64 { return b.kept.sequence }
