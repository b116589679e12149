package api

import "tidemark/events"

// HistoryRead asks a host for the tags and the end of its history.
const HistoryRead = "history" // HistoryRequest -> History

// HistoryRequest is sent by another site.
type HistoryRequest struct {
	Site string `json:"site"` // UUID of the calling site, a peer of the pool
	// Known is the caller's newest claim. If this history contains it, earlier tags are omitted.
	Known events.Mark `json:"known"`
	// Below omits the tags from that one on, unless it is zero. A long list is fetched from its end.
	Below events.Tag `json:"below"`
	// Changed requests the number of objects that have changed after Since.
	Changed bool            `json:"changed"`
	Since   events.Position `json:"since"`
}

// History is the history of a host's copy, taken between two messages.
type History struct {
	History string              `json:"history"` // tells this directory from others of its name
	Tags    []events.TagClaimed `json:"tags"`    // oldest first; a part, if More
	More    bool                `json:"more"`    // there are earlier tags
	End     events.Mark         `json:"end"`
	Objects uint64              `json:"objects"` // that changed after Since
	// FullDisk is as in [Status].
	FullDisk string `json:"full_disk,omitempty"`
}

// Split describes how the histories of two sites have diverged, from one side's point of view.
type Split struct {
	Peer string `json:"peer"` // the other site
	// Common is the last position that both histories have. It is not exact if too many tags are forgotten. The histories
	// have then diverged there or later.
	Common      events.Position `json:"common"`
	CommonExact bool            `json:"common_exact"`
	CommonTime  events.Instant  `json:"common_time"` // null: not known any more
	Ours        SplitSide       `json:"ours"`
	Theirs      SplitSide       `json:"theirs"`
	// Resolve lists the alternative command lines that resolve the split. Each names the site that it addresses.
	Resolve []string `json:"resolve"`
}

// Ahead is what the source had at the last contact and this copy has not received. The source may have advanced since.
type Ahead struct {
	Entries uint64  `json:"entries"`
	Bytes   uint64  `json:"bytes"`
	Seconds float64 `json:"seconds"`        // from the last entry received to the last one missing
	Site    string  `json:"site,omitempty"` // the source
	// LastSeen is the time of the last contact with the source. Known is false if that is not known.
	Heard events.Instant `json:"heard"`
	Known bool           `json:"known"`
}

// SplitSide is one side's history after the common position.
type SplitSide struct {
	Site    string          `json:"site"`
	Primary bool            `json:"primary"`
	End     events.Position `json:"end"`
	Tags    []SplitTag      `json:"tags"` // the first ones, oldest first
	Entries uint64          `json:"entries"`
	Bytes   uint64          `json:"bytes"` // of the journal
	Objects uint64          `json:"objects_changed"`
}

// SplitTag is one claim.
type SplitTag struct {
	Tag    events.Tag       `json:"tag"`
	Reason events.TagReason `json:"reason"`
	Site   string           `json:"site"`
	At     events.Instant   `json:"at"`
}
