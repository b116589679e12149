package api

import "tidemark/events"

// JournalDiscard deletes a journal that was kept at a reset. Any service that hosts directories serves it.
const JournalDiscard = "tidemark.api.holder.any.journal.discard" // JournalDiscardRequest -> Nothing

// LocalAbandon allows a directory to be opened without the content of its local images, which is at a node that is
// gone. Each journal service replies whether it had failed for that reason.
const LocalAbandon = "tidemark.api.holder.any.local.abandon" // DirectoryID -> bool

// JournalLost describes what a reset of a journal loses.
type JournalLost struct {
	// Lost is set if the images may lack writes after After, up to at least Until.
	Lost  bool            `json:"lost"`
	After events.Position `json:"after"`
	Until events.Position `json:"until"`
	// Messages and Bytes are what the journal holds, from Since on.
	Messages uint64         `json:"messages"`
	Bytes    uint64         `json:"bytes"`
	Since    events.Instant `json:"since"`
	// Clients must be copied again.
	Clients []string `json:"clients"`
}

// JournalResetRequest asks for a journal to be replaced with an empty one.
type JournalResetRequest struct {
	// Discard deletes the old journal instead of keeping it. The field is always sent, so that a service of release 0.1.0,
	// which keeps nothing, rejects the request.
	Discard bool `json:"discard"`
}

// JournalResetReply names the kept journal.
type JournalResetReply struct {
	Kept  string `json:"kept,omitempty"` // its name; empty: it was not kept
	Bytes uint64 `json:"bytes,omitempty"`
	// NotKept is why the journal was not kept, unless it was empty or discarded on request.
	NotKept string `json:"not_kept,omitempty"`
}

// JournalDiscardRequest names a journal that was kept.
type JournalDiscardRequest struct {
	events.DirectoryName
	Directory events.DirectoryID `json:"directory"`
	Kept      string             `json:"kept"`
}
