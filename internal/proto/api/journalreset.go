package api

import "tidemark/events"

// JournalDiscard deletes a journal that was kept at a reset. Any service that holds directories does it.
const JournalDiscard = "tidemark.api.holder.any.journal.discard" // JournalDiscardRequest -> Nothing

// LocalAbandon lets a directory be opened without the content of its local images, which is at a node that is gone.
// Each journal service answers whether it has failed for want of that.
const LocalAbandon = "tidemark.api.holder.any.local.abandon" // DirectoryID -> bool

// JournalLost is what a reset of a journal gives up.
type JournalLost struct {
	// Lost: of what was written behind After, up to Until at least, the images may lack something.
	Lost  bool            `json:"lost"`
	After events.Position `json:"after"`
	Until events.Position `json:"until"`
	// Messages and Bytes are what the journal holds, from Since on.
	Messages uint64         `json:"messages"`
	Bytes    uint64         `json:"bytes"`
	Since    events.Instant `json:"since"`
	// Clients have to be copied anew.
	Clients []string `json:"clients"`
}

// JournalResetRequest asks for a journal to begin anew.
type JournalResetRequest struct {
	// Discard deletes what it holds instead of keeping it aside. It is always said: a service of the first
	// release, which keeps nothing, refuses the request for that.
	Discard bool `json:"discard"`
}

// JournalResetReply says where the former journal is.
type JournalResetReply struct {
	Kept  string `json:"kept,omitempty"` // its name; empty: it was not kept
	Bytes uint64 `json:"bytes,omitempty"`
	// NotKept says why it was not kept, unless that was asked for or it held nothing.
	NotKept string `json:"not_kept,omitempty"`
}

// JournalDiscardRequest names a journal that was kept.
type JournalDiscardRequest struct {
	events.DirectoryName
	Directory events.DirectoryID `json:"directory"`
	Kept      string             `json:"kept"`
}
