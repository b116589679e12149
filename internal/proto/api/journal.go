package api

import (
	"math"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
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
	// A follower that lags by more is disconnected.
	LagBytes   uint64  `json:"lag_bytes"`
	LagSeconds float64 `json:"lag_age_seconds"`
	// FrontLog is missing at a replica.
	FrontLog *FrontLog `json:"front_log,omitempty"`
	// Set has the settings that override the node's defaults for this directory.
	Set *JournalSettings `json:"set,omitempty"`
	// Settling is set while a changed setting is not yet in force.
	Settling bool `json:"settling,omitempty"`
	// LimitRefused is why the journal does not have the limit that was set.
	LimitRefused string `json:"limit_refused,omitempty"`
}

// JournalState has the positions of a journal and of its followers.
type JournalState struct {
	State     string            `json:"state"` // of the directory
	Error     prose.Text        `json:"error,omitempty"`
	Minimum   events.Position   `json:"minimum"` // the first position that is still stored
	Tag       events.Tag        `json:"tag"`
	Entry     uint32            `json:"entry"`   // the last one logged in the tag
	Entries   uint64            `json:"entries"` // in the whole history
	Bytes     uint64            `json:"bytes"`   // that the stream takes
	Followers []JournalFollower `json:"clients"`
}

// JournalFollower is a copy that reads a journal.
type JournalFollower struct {
	ID      string             `json:"id"`
	State   events.ClientState `json:"state"`
	Commit  TagEntry           `json:"commit_position"`
	Entries uint64             `json:"entries_behind"`
	Bytes   uint64             `json:"bytes_behind"`
	Seen    events.Instant     `json:"seen"`
	// NeverDisconnect is set if the journal retains entries for the follower at any lag.
	NeverDisconnect bool `json:"never_disconnect,omitempty"`
	// SilentFor is as in [Follower].
	SilentFor float64 `json:"seconds_unheard,omitempty"`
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

// JournalFollowerOf describes a follower of a journal that ends at head.
func JournalFollowerOf(f events.PositionCommitted, head events.Mark) JournalFollower {
	return JournalFollower{
		ID: f.Client, State: f.State, Commit: tagEntry(f.Mark.Position), Seen: f.At,
		Entries: head.Entries - min(f.Mark.Entries, head.Entries),
		Bytes:   head.Bytes - min(f.Mark.Bytes, head.Bytes),
	}
}

func tagEntry(p events.Position) TagEntry { return TagEntry{p.Tag(), p.Entry()} }

// JournalFollowerRequest names a follower of a journal.
type JournalFollowerRequest struct {
	Follower string `json:"client"`
}

// JournalImportRequest carries events to be executed again, in order. Images are identified by name, because their
// numbers differ between directories.
type JournalImportRequest struct {
	Entries []ImportEntry `json:"entries"` // about 512 KiB of them in one request
}

// ImportEntry is one event of an import: a change of data, or the intent of a successful operation. The operation's two
// entries become one event. Failed operations and cut-off runs are omitted, and each part of a complete run is an event
// of its own.
type ImportEntry struct {
	// Image is the name of the event's image before the event. For ImageCreated it is the new name, for ImageCloned the
	// parent's, and for SnapshotsCreated empty.
	Image string `json:"image,omitempty"`
	// Snapshot is the name, before the event, of the snapshot that the event refers to by number. It is empty for
	// SnapshotsCreated, which contains the name.
	Snapshot string `json:"snapshot,omitempty"`
	// Images are the names of the images of SnapshotsCreated, in its order.
	Images []string `json:"images,omitempty"`
	// Entry is the event, encoded by [events.EncodeEntry] without versions and part. Its numbers of images and snapshots
	// are ignored in favour of the names above.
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

// JournalSet changes the settings of a directory's journal. The policy service serves it.
var JournalSet = ofSite[JournalSetRequest, JournalSettings]("directory.journal", rpc.Taken)

// Bounds of the settings.
const (
	// JournalBytesMin is the smallest limit. A journal cannot be trimmed to less: it retains whole blocks, and all after
	// the checkpoint.
	JournalBytesMin = 64 << 20
	journalBytesMax = 1 << 60
	FlushAgeMax     = time.Minute
)

// JournalSetRequest changes settings of one directory's journal. Nil leaves a setting unchanged, zero restores the
// node's default, and a negative value disables it; see [events.JournalSettings]. With nothing set, the request is a
// query.
type JournalSetRequest struct {
	events.DirectoryName
	LimitBytes             *int64         `json:"limit_bytes,omitempty"`
	LagBytes               *int64         `json:"lag_bytes,omitempty"`
	LagAge                 *time.Duration `json:"lag_age,omitempty"` // nanoseconds
	FlushBytes             *int64         `json:"flush_bytes,omitempty"`
	FlushEntries           *int64         `json:"flush_entries,omitempty"`
	FlushAge               *time.Duration `json:"flush_age,omitempty"` // nanoseconds
	WritethroughUntilFlush *int           `json:"writethrough_until_flush,omitempty"`
	// NeverDisconnect replaces the list of site names.
	NeverDisconnect *[]string `json:"never_disconnect,omitempty"`
	// Synchronous turns synchronous mirroring on or off. An empty WhenAway stays unchanged. Its default is to wait.
	Synchronous *bool           `json:"synchronous,omitempty"`
	WhenAway    events.WhenAway `json:"when_away,omitempty"`
}

// Check returns an error with the code [fault.Usage] for a setting out of its range.
func (r JournalSetRequest) Check() error {
	bounds := []struct {
		what     string
		value    *int64
		min, max int64
		canBeOff bool // by a negative value
	}{
		{
			"the limit of a journal is from 64MiB, below which it could not be trimmed, to 1EiB",
			r.LimitBytes, JournalBytesMin, journalBytesMax, false,
		},
		{"a replica may lag by 1 byte to 1EiB, or never be disconnected for that", r.LagBytes, 1, journalBytesMax, true},
		{"a replica may commit nothing for up to 365 days, or never be disconnected for that", (*int64)(r.LagAge), 1, int64(SettingMax), true},
		{"a message of the journal is closed at 1 byte to 512KiB", r.FlushBytes, 1, events.BatchBytesMax, false},
		{"a message of the journal is sent with 1 entry or more, or there is no such bound", r.FlushEntries, 1, math.MaxInt32, true},
		{"a message of the journal is held back for up to 1m", (*int64)(r.FlushAge), 1, int64(FlushAgeMax), true},
	}
	for _, bound := range bounds {
		if bound.value == nil {
			continue
		}
		value := *bound.value
		if value == 0 || (bound.canBeOff && value < 0) { // zero restores the node's default
			continue
		}
		if value < bound.min || value > bound.max {
			return fault.New(fault.Usage, "%s", bound.what)
		}
	}
	return r.checkSynchronous()
}

// JournalSettings are the settings made for one directory's journal at this site. An absent one has the node's default,
// and 0 means disabled, as in [Journal].
type JournalSettings struct {
	Directory       events.DirectoryID `json:"directory,omitempty"`
	Role            events.Role        `json:"role,omitempty"` // of the copy here; the settings apply while it is the master
	LimitBytes      *int64             `json:"limit_bytes,omitempty"`
	LagBytes        *int64             `json:"lag_bytes,omitempty"`
	LagSeconds      *float64           `json:"lag_age_seconds,omitempty"`
	FlushBytes      *int64             `json:"flush_bytes,omitempty"`
	FlushEntries    *int64             `json:"flush_entries,omitempty"`
	FlushSeconds    *float64           `json:"flush_age_seconds,omitempty"`
	Writethrough    *bool              `json:"writethrough_until_flush,omitempty"`
	NeverDisconnect []string           `json:"never_disconnect,omitempty"` // names of sites
	At              events.Instant     `json:"at"`                         // of the last change; 0: there was none
}

// JournalSettingsOf converts a journal's stored settings to the form of a reply. In the fact f, zero means unset and a
// negative value means disabled. In the reply, nil means unset and zero means disabled.
func JournalSettingsOf(f events.JournalConfigured) JournalSettings {
	s := JournalSettings{
		Directory: f.Directory, At: f.At,
		LimitBytes: setting(f.LimitBytes), LagBytes: setting(f.LagBytes),
		FlushBytes: setting(f.FlushBytes), FlushEntries: setting(f.FlushEntries),
		LagSeconds: seconds(f.LagAge), FlushSeconds: seconds(f.FlushAge),
	}
	if f.WritethroughUntilFlush != 0 {
		s.Writethrough = new(f.WritethroughUntilFlush > 0)
	}
	for _, site := range f.NeverDisconnect {
		s.NeverDisconnect = append(s.NeverDisconnect, site)
	}
	slices.Sort(s.NeverDisconnect)
	return s
}

// setting converts a stored setting for a reply. Zero, which means unset, becomes nil. A negative value, which means
// disabled, becomes 0.
func setting(v int64) *int64 {
	if v == 0 {
		return nil
	}
	v = max(v, 0)
	return &v
}

// seconds converts a stored duration to seconds for a reply. Zero, which means unset, becomes nil. A negative value,
// which means disabled, becomes 0.
func seconds(d time.Duration) *float64 {
	v := setting(int64(d))
	if v == nil {
		return nil
	}
	return new(time.Duration(*v).Seconds())
}

// JournalDiscard deletes a journal that was kept at a reset. Any service that hosts directories serves it.
var JournalDiscard = ofSite[JournalDiscardRequest, Nothing]("holder.any.journal.discard", rpc.Taken)

// LocalAbandon allows a directory to be opened without the content of its local images, which is at a node that is
// gone. Each journal service replies whether it had failed for that reason.
var LocalAbandon = ofEach[events.DirectoryID, bool]("holder.any.local.abandon")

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
	// Followers are the copies that must sync again.
	Followers []string `json:"clients"`
}

// JournalResetRequest asks for a journal to be replaced with an empty one.
type JournalResetRequest struct {
	// Discard deletes the old journal instead of keeping it.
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

func (r JournalSetRequest) checkSynchronous() error {
	switch {
	case r.WhenAway == "":
	case r.WhenAway != events.AwayWait && r.WhenAway != events.AwayDegrade:
		return fault.New(fault.Usage, "--when-away %.40q: say wait or degrade", string(r.WhenAway))
	case r.Synchronous != nil && !*r.Synchronous:
		return fault.New(fault.Usage, "--when-away is for a synchronous directory: leave it out with --synchronous=false")
	}
	return nil
}
