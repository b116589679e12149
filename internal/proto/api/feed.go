package api

import (
	"time"

	"tidemark/events"
)

// FeedRequest asks a directory's host to start a feed for a follower. The frames ([events.FeedFrame]) of all feeds with
// the same To go to that one subject.
type FeedRequest struct {
	Client string `json:"client"` // SITE.NODE
	Site   string `json:"site"`   // UUID of the follower's site, a peer of the pool
	To     string `json:"to"`     // an inbox of the follower's
	Feed   uint32 `json:"feed"`   // identifies this feed in frames
	// Window is how many bytes may be in flight over all feeds, until the follower changes it.
	Window int64 `json:"window"`
	// Journal requests the journal after Mark. Otherwise the feed carries only heads.
	Journal bool        `json:"journal,omitempty"`
	Mark    events.Mark `json:"mark,omitzero"`
	// Sequence and Offset are set if the follower has the first bytes of the next message, and needs only the rest.
	Sequence uint64 `json:"sequence,omitempty"`
	Offset   uint32 `json:"offset,omitempty"`
}

// FeedRelation is how a journal relates to the requested mark.
type FeedRelation string

// The relations. Only a journal that continues the mark is fed.
const (
	FeedGoesOn  FeedRelation = "goes_on"
	FeedShorter FeedRelation = "shorter" // it ends before, perhaps in the same history
	FeedParted  FeedRelation = "parted"
	FeedTrimmed FeedRelation = "trimmed" // it begins later
)

// FeedReply is the reply to a [FeedRequest].
type FeedReply struct {
	// Pace is the subject to which the follower sends each [FeedPace].
	Pace     string       `json:"pace"`
	Relation FeedRelation `json:"relation"`
	// Sequence is where the journal continues, if it does.
	Sequence uint64 `json:"sequence,omitempty"`
	// Made is when the journal was created. A recreated journal may lack what a follower needs.
	Made time.Time `json:"made,omitzero"`
	// End is the source's last mark, if the follower's mark is later. It comes with FeedShorter, or with
	// FeedGoesOn if the journal is empty.
	End events.Mark `json:"end,omitzero"`
}

// FeedPace is a follower's flow control message. It is sent at least every few seconds, and a silent follower counts as
// gone.
type FeedPace struct {
	Taken  int64 `json:"taken"`  // bytes received, of all frames
	Window int64 `json:"window"` // how many more may be in flight
	// Rate is the measured capacity of the link in bytes per second, or zero if the link was never saturated.
	Rate int64 `json:"rate,omitempty"`
	// Hold, Resume and End name the feeds to pause, to resume and to end.
	Hold   []uint32 `json:"hold,omitempty"`
	Resume []uint32 `json:"resume,omitempty"`
	End    []uint32 `json:"end,omitempty"`
}
