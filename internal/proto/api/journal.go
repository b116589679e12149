package api

import (
	"tidemark/events"
	"tidemark/internal/proto/rpc"
)

// Journal describes the properties of a directory's journal that writes do not change.
type Journal struct {
	Directory  events.DirectoryID `json:"directory"`
	Name       string             `json:"name"`
	History    string             `json:"history"`
	Stream     string             `json:"stream"`
	Subject    string             `json:"subject"`
	Durability string             `json:"durability"`
	BytesLimit uint64             `json:"limit_bytes"`
	// Group commit: see the settings of serve.
	FlushBytes   uint64  `json:"flush_bytes"`
	FlushEntries uint64  `json:"flush_entries"` // 0: no such bound
	FlushSeconds float64 `json:"flush_age_seconds"`
	// Writethrough is set if no write is delayed before a client's first flush.
	Writethrough bool   `json:"writethrough_until_flush"`
	InFlight     int    `json:"max_in_flight_appends"`
	PayloadBytes uint64 `json:"max_payload_bytes"`
	// A client that lags by more is disconnected.
	LagBytes   uint64  `json:"lag_bytes"`
	LagSeconds float64 `json:"lag_age_seconds"`
	// FrontLog is missing at a replica.
	FrontLog *FrontLog `json:"front_log,omitempty"`
	// Set has those of the settings above that were made for this directory alone.
	Set *JournalSettings `json:"set,omitempty"`
	// Settling is set while a changed setting is not yet in force.
	Settling bool `json:"settling,omitempty"`
	// LimitRefused is why the journal does not have the limit that was set.
	LimitRefused string `json:"limit_refused,omitempty"`
}

// JournalState has the positions of a journal and of its clients.
type JournalState struct {
	State   string          `json:"state"` // of the directory
	Error   string          `json:"error,omitempty"`
	Minimum events.Position `json:"minimum"` // the first position that is still stored
	Tag     events.Tag      `json:"tag"`
	Entry   uint32          `json:"entry"`   // the last one logged in the tag
	Entries uint64          `json:"entries"` // in the whole history
	Bytes   uint64          `json:"bytes"`   // that the stream takes
	Clients []JournalClient `json:"clients"`
}

// JournalClient is a consumer of a journal.
type JournalClient struct {
	ID      string             `json:"id"`
	State   events.ClientState `json:"state"`
	Commit  TagEntry           `json:"commit_position"`
	Entries uint64             `json:"entries_behind"`
	Bytes   uint64             `json:"bytes_behind"`
	Seen    events.Instant     `json:"seen"`
	// NeverDisconnect is set if the journal retains entries for the client at any lag.
	NeverDisconnect bool `json:"never_disconnect,omitempty"`
}

// TagEntry is a position in its two parts.
type TagEntry struct {
	Tag   events.Tag `json:"tag"`
	Entry uint32     `json:"entry"`
}

// Tag is one period of one writer's ownership.
type Tag struct {
	Tag         events.Tag       `json:"tag"`
	Reason      events.TagReason `json:"reason"`
	Site        string           `json:"site"`
	Node        string           `json:"node"`
	Predecessor TagEntry         `json:"predecessor"`
	Chain       events.Chain     `json:"predecessor_chain"`
	At          events.Instant   `json:"at"`
}

// TagOf describes a claim.
func TagOf(t events.TagClaimed) Tag {
	return Tag{
		Tag: t.Tag, Reason: t.Reason, Site: t.Site, Node: t.Node,
		Predecessor: tagEntry(t.Predecessor.Position), Chain: t.Predecessor.Chain, At: t.Mark.Time,
	}
}

// JournalClientOf describes a client of a journal that ends at head.
func JournalClientOf(f events.PositionCommitted, head events.Mark) JournalClient {
	return JournalClient{
		ID: f.Client, State: f.State, Commit: tagEntry(f.Mark.Position), Seen: f.At,
		Entries: head.Entries - min(f.Mark.Entries, head.Entries),
		Bytes:   head.Bytes - min(f.Mark.Bytes, head.Bytes),
	}
}

func tagEntry(p events.Position) TagEntry { return TagEntry{p.Tag(), p.Entry()} }

// JournalClientRequest names a client of a journal.
type JournalClientRequest struct {
	Client string `json:"client"`
}

// JournalImportRequest carries events to be executed again, in order; images go by their
// names, because numbers differ between directories.
type JournalImportRequest struct {
	Entries []ImportEntry `json:"entries"` // about 512 KiB of them in one request
}

// ImportEntry is one event of an import: a change of data, or a fact of package events that an operation made true. The
// two entries that log an operation become one event, the fact. Failed operations and void runs are omitted, and each
// part of another run is an event of its own.
type ImportEntry struct {
	// Image is the name of the event's image before the event. For ImageCreated it is the new name, for ImageCloned the
	// parent's, and for SnapshotsCreated empty.
	Image string `json:"image,omitempty"`
	// Snapshot is the name, before the event, of the snapshot that the event refers to by number. It is empty for
	// SnapshotsCreated, which contains the name.
	Snapshot string `json:"snapshot,omitempty"`
	// Images are the names of the images of SnapshotsCreated, in its order.
	Images []string `json:"images,omitempty"`
	// Entry is the event in an entry of its own in binary form (package events), without
	// versions and part. The numbers of images and snapshots in it mean nothing here.
	Entry []byte `json:"entry"`
}

// JournalImportReply counts the events that were executed, and those that were ignored because their effect was already
// present.
type JournalImportReply struct {
	Executed uint64 `json:"executed"`
	Ignored  uint64 `json:"ignored"`
	// Refused is why the next entry, and all after it, were not executed. It is absent if all were. That entry's index in
	// the request is Executed + Ignored.
	Refused *rpc.Refusal `json:"refused,omitempty"`
}

// FrontLog describes the use of a directory's front log, and its activity since the directory was opened.
type FrontLog struct {
	Mode    string `json:"mode"`   // "off" also where it does not apply
	InUse   bool   `json:"in_use"` // it has a ring now
	Frames  uint64 `json:"messages"`
	Early   uint64 `json:"messages_answered_early"`
	Flushes uint64 `json:"flushes"`
}
