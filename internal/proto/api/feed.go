package api

import (
	"time"

	"tidemark/events"
)

// FeedRequest asks a directory's holder to feed a follower: frames ([events.FeedFrame]) with
// what it wants of this directory, and of all others of which the same was asked with the same
// To, come to one subject.
type FeedRequest struct {
	Client string `json:"client"` // SITE.NODE
	Site   string `json:"site"`   // UUID of the follower's site, a peer of the pool
	To     string `json:"to"`     // an inbox of the follower's
	Feed   uint32 `json:"feed"`   // stands for what is asked for here, in frames
	// Window is how many bytes may be under way in all, until the follower says otherwise.
	Window int64 `json:"window"`
	// Journal asks for the journal, from where it continues Mark. Otherwise heads are wanted.
	Journal bool        `json:"journal,omitempty"`
	Mark    events.Mark `json:"mark,omitzero"`
	// Sequence and Offset say that the follower has the first bytes of the message that it asks
	// for: only the rest is wanted.
	Sequence uint64 `json:"sequence,omitempty"`
	Offset   uint32 `json:"offset,omitempty"`
}

// FeedRelation says how a journal stands to the mark from which it was asked for.
type FeedRelation string

// The relations. Only a journal that goes on from the mark is fed.
const (
	FeedGoesOn  FeedRelation = "goes_on"
	FeedShorter FeedRelation = "shorter" // it ends before, perhaps in the same history
	FeedParted  FeedRelation = "parted"
	FeedTrimmed FeedRelation = "trimmed" // it begins later
)

// FeedReply answers it.
type FeedReply struct {
	// Pace is where the follower says how far it is, as a [FeedPace].
	Pace     string       `json:"pace"`
	Relation FeedRelation `json:"relation"`
	// Sequence is where the journal goes on, if it does.
	Sequence uint64 `json:"sequence,omitempty"`
	// Made is when the journal was: one that was made anew may lack what a follower needs.
	Made time.Time `json:"made,omitzero"`
	// End is the source's last mark, if the follower's mark is later. It comes with FeedShorter, or with
	// FeedGoesOn if the journal is empty.
	End events.Mark `json:"end,omitzero"`
}

// FeedPace is what a follower says to who feeds it, now and then, and at least every few
// seconds: one that says nothing is gone.
type FeedPace struct {
	Taken  int64 `json:"taken"`  // bytes that have come, of all frames
	Window int64 `json:"window"` // how many more may be under way
	// Rate is what the link was seen to carry, in bytes per second; zero: more than was tried.
	Rate int64 `json:"rate,omitempty"`
	// Hold names feeds of which nothing more is wanted for now, Resume those of which it is
	// again, End those of which it never will be.
	Hold   []uint32 `json:"hold,omitempty"`
	Resume []uint32 `json:"resume,omitempty"`
	End    []uint32 `json:"end,omitempty"`
}
