package follow

import (
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/mirror/feed"
)

// Bookmark carries state from one session to the next, so that reconnecting is cheap. It needs no lock: a directory has
// one session at a time, whose goroutines share only claimMissed.
type Bookmark struct {
	stored  location  // the last message stored from a source's journal
	partial feed.Part // the received part of a message whose feed ended
	hold    uint64    // the hold on the source's layers during the last object copy; zero if unknown

	mismatch events.Mark // the copy's end, if the last session found that the journal does not continue it

	claimAwaitedSince time.Time   // since when the source's heads name a tag whose claim has not arrived
	claimMissed       atomic.Bool // such a claim did not arrive in time
}

// Sequence returns the sequence, in the source's journal, of the last message that the copy has. Zero means unknown.
func (b *Bookmark) Sequence() uint64 { return b.stored.sequence }
