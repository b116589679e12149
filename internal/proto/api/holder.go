package api

import (
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/proto/rpc"
)

// Requests about one directory, served by its host: the journal service where the site is primary, and the replayer
// where it follows. A follower rejects a request that needs a primary with not_primary.
const (
	ImageCreate = "image.create" // ImageCreateRequest -> Image
	ImageList   = "image.list"   // Nothing -> []Image
	ImageInfo   = "image.info"   // ImageRequest -> Image
	ImageResize = "image.resize" // ImageResizeRequest -> Image
	ImageRemove = "image.remove" // ImageRequest -> Nothing
	ImageRename = "image.rename" // ImageNameRequest -> Image
	ImageLink   = "image.link"   // ImageNameRequest -> Image
	ImageClone  = "image.clone"  // ImageCloneRequest -> Image
	// ImageFlatten and ImageFeature may have to copy the image; see [rpc.OnLong].
	ImageFlatten  = "image.flatten"  // ImageRequest -> Image
	ImageFeature  = "image.feature"  // ImageFeatureRequest -> Image
	ImageFill     = "image.fill"     // ImageFillRequest -> Nothing
	ImageCompare  = "image.compare"  // ImageCompareRequest -> Nothing
	MetadataSet   = "meta.set"       // MetadataRequest -> Nothing
	MetadataList  = "meta.list"      // ImageRequest -> map[string]string
	MetadataUnset = "meta.remove"    // MetadataRequest -> Nothing
	SnapCreate    = "snap.create"    // SnapRequest -> []Snapshot
	SnapList      = "snap.list"      // ImageRequest -> []Snapshot; of all images without a name
	SnapRemove    = "snap.remove"    // SnapRequest -> Nothing
	SnapRename    = "snap.rename"    // SnapRenameRequest -> Snapshot
	SnapProtect   = "snap.protect"   // SnapRequest -> Snapshot
	SnapUnprotect = "snap.unprotect" // SnapRequest -> Snapshot
	SnapRollback  = "snap.rollback"  // SnapRequest -> Nothing
	SnapLimit     = "snap.limit"     // SnapLimitRequest -> Nothing

	JournalInfo   = "journal.info"   // Nothing -> Journal
	JournalStatus = "journal.status" // Nothing -> JournalState
	JournalTags   = "journal.tags"   // Nothing -> []Tag
	// JournalLoss reports what a reset would lose. Both may take long; see [rpc.OnLong].
	JournalLoss       = "journal.loss"       // Nothing -> JournalLost
	JournalReset      = "journal.reset"      // JournalResetRequest -> JournalResetReply
	JournalDisconnect = "journal.disconnect" // JournalClientRequest -> Nothing
	// JournalResetLocal discards a local journal that cannot be opened, and reports the effect on its images.
	JournalResetLocal = "journal.reset-local" // Nothing -> string
	// JournalImport replays events that another journal, or this one, once held.
	JournalImport = "journal.import" // JournalImportRequest -> JournalImportReply

	DirectoryStatus = "status"       // Nothing -> Status
	SessionList     = "session.list" // Nothing -> []Session; only a primary answers
	SyncBegin       = "sync.begin"   // SyncBeginRequest -> host.SyncBeginReply
	SyncCheck       = "sync.check"   // SyncCheckRequest -> SyncCheckReply
	SyncObjects     = "sync.objects" // SyncObjectsRequest -> SyncObjectsReply
	// SyncStart and SyncObject are answered in binary, in several messages.
	SyncStart  = "sync.start"  // SyncStartRequest
	SyncObject = "sync.object" // SyncObjectRequest
	SyncEnd    = "sync.end"    // SyncEndRequest -> Nothing
	SyncFeed   = "sync.feed"   // FeedRequest -> FeedReply
	// PositionReport reports a follower's position, which the host stores in POSITIONS.
	PositionReport = "position"      // PositionReportRequest -> PositionReportReply
	PositionLast   = "position.last" // PositionLastRequest -> PositionLastReply
)

// Wildcards for the requests that only followers send.
const (
	SyncRequests   = "sync.*"
	VerifyRequests = "verify.*"
)

// HostSubjects matches every request about a directory.
const HostSubjects = "tidemark.api.holder.>"

// SeatSubject returns the subject of a request to the host of one seat. Hosts that shared a subject would get each
// other's requests.
func SeatSubject(seat events.SeatID, request string) string {
	return "tidemark.api.holder." + seat.Token() + "." + request
}

// AtSeat returns a directory's handlers, moved from the owner's subjects to those of a seat.
func AtSeat(seat events.SeatID, handlers []rpc.Handler) []rpc.Handler {
	owners, moved := HostSubject(seat.Directory, ""), slices.Clone(handlers)
	for i, h := range handlers {
		if request, ok := strings.CutPrefix(h.Subject, owners); ok && seat.Node != "" {
			moved[i].Subject = SeatSubject(seat, request)
		}
	}
	return moved
}

// HostSubject returns the subject of a request about a directory, which its owner serves.
func HostSubject(id events.DirectoryID, request string) string {
	return SeatSubject(events.SeatID{Directory: id}, request)
}

// Image describes an image.
type Image struct {
	ID         events.ImageID     `json:"id"`
	UUID       string             `json:"uuid,omitempty"` // the same at every site; accepted in place of the name
	Name       string             `json:"name"`           // POOL/DIR/IMAGE
	Image      string             `json:"image"`          // the last component
	Size       uint64             `json:"size"`           // bytes
	ObjectSize uint64             `json:"object_size"`    // bytes
	Objects    uint64             `json:"objects"`        // objects that hold data
	UsedBytes  uint64             `json:"used_bytes"`     // allocated at this copy
	ReadOnly   bool               `json:"read_only"`
	Version    events.Position    `json:"version"`
	Directory  events.DirectoryID `json:"directory"`
	// Names are all names of the image, Image among them, in order.
	Names    []string `json:"names"`
	Features []string `json:"features"`
	// Parent is the snapshot that a clone is based on, as IMAGE@SNAPSHOT. It is empty for other images.
	Parent        string `json:"parent,omitempty"`
	Snapshots     int    `json:"snapshots"`
	SnapshotLimit uint32 `json:"snapshot_limit"` // zero: no limit of its own
	// ConflictOf is the original name of a conflict image: one from a copy that a resync replaced, or with refused writes.
	ConflictOf string `json:"conflict_of,omitempty"`
	// Quarantine is set for an image that is quarantined here.
	Aside *Quarantine `json:"aside,omitempty"`
}

// ImageRequest names an image of the directory.
type ImageRequest struct {
	Image string `json:"image"`
}

// ImageCreateRequest asks for a new image.
type ImageCreateRequest struct {
	Image      string `json:"image"`
	Size       uint64 `json:"size"`        // bytes
	ObjectSize uint64 `json:"object_size"` // bytes; zero: 4 MiB
}

// ImageResizeRequest asks for another size.
type ImageResizeRequest struct {
	Image       string `json:"image"`
	Size        uint64 `json:"size"` // bytes
	AllowShrink bool   `json:"allow_shrink"`
}

// Status is a directory's status at its host.
type Status struct {
	ID   events.DirectoryID `json:"id"`
	Name string             `json:"name"`
	// History distinguishes the directory from others of its name, at all sites. It is empty while the copy is not open.
	History string      `json:"history,omitempty"`
	Node    string      `json:"node"`
	Role    events.Role `json:"role"`
	// Primary is the name of the site that owns the directory, as far as known here.
	Primary string `json:"primary"`
	// LastPrimary is set at a replica that currently has no source: the site that was primary when it last followed. It is
	// a separate field because other sites choose their source by Primary.
	LastPrimary string `json:"last_primary,omitempty"`
	// Demoted is set at a replica whose history ends with a demotion, and that has found no primary since.
	Demoted bool `json:"demoted,omitempty"`
	// Outage is set at a replica that cannot follow because a site is silent.
	Outage *Outage `json:"outage,omitempty"`
	// Unpromotable is set at a replica that is not complete, or is a second copy at its primary's site.
	Unpromotable bool `json:"unpromotable,omitempty"`
	// State is, at the owner, a state of services/journal, or full in place of ready while writers wait for space. At a
	// follower it is a state of services/replayer, or stalled.
	State string `json:"state"`
	Error string `json:"error,omitempty"`
	// Place is the copy's place in the queue for syncs, starting at 1, or zero if it is not queued.
	Place int `json:"place_in_line,omitempty"`
	// FullDisk names the disk of the host's node that has no space for writes, or is empty.
	FullDisk   string        `json:"full_disk,omitempty"`
	Tag        events.Tag    `json:"tag"`
	Owner      string        `json:"owner"`    // the site that claimed the tag
	Position   events.Mark   `json:"position"` // how far the journal reaches here
	Safe       events.Mark   `json:"safe"`
	Applied    events.Mark   `json:"applied"`
	Committed  events.Mark   `json:"committed"`
	Lag        Lag           `json:"lag"` // at a follower: relative to the primary
	Clients    []Client      `json:"clients"`
	Durability string        `json:"durability"`
	Progress   *rpc.Progress `json:"progress,omitempty"` // of a first sync or resync
	Jobs       []Job         `json:"jobs,omitempty"`     // that are not concluded
	Retained   *Past         `json:"past,omitempty"`     // as of the last check; nil if no history is retained
	// Split is set while this history and another site's have diverged, or the other site is primary too.
	Split *Split `json:"split,omitempty"`
	// Failures and Recoveries count, at a follower, how often following failed permanently and how often it resumed, since
	// this node acquired the directory.
	Failures   uint64 `json:"failure_count"`
	Recoveries uint64 `json:"recovery_count"`
	// Ahead is, at a follower, what a forced promotion would lose as far as it is known.
	Ahead      *Ahead `json:"ahead,omitempty"`
	Stream     string `json:"stream"`
	Bytes      uint64 `json:"journal_bytes"`
	BytesLimit uint64 `json:"journal_limit_bytes"` // 0: none
	// Since is when the oldest message of the journal was stored here; absent for none.
	Since events.Instant `json:"journal_since,omitempty"`
	Replication
	Damage
	Attendance
}

// Lag is the distance to the primary, from one reading.
type Lag struct {
	Entries uint64  `json:"entries_behind"`
	Bytes   uint64  `json:"bytes_behind"`
	Seconds float64 `json:"seconds_behind"`
	// SilentFor is the time in seconds since the last contact with the primary, if that is unusually long. Entries and
	// Bytes date from that contact, while Seconds keeps growing.
	Unheard float64 `json:"seconds_unheard,omitempty"`
	// Rate is how many bytes of the journal have been applied per second, over the last few
	// seconds, and Left how many seconds the rest takes at that rate, while a copy catches up.
	Rate float64 `json:"bytes_per_second,omitempty"`
	Left float64 `json:"seconds_left,omitempty"`
}

// Client is a consumer of the directory's journal.
type Client struct {
	ID       string             `json:"id"`
	Role     events.Role        `json:"role"`
	State    events.ClientState `json:"state"`
	Position events.Position    `json:"commit_position"`
	Entries  uint64             `json:"entries_behind"`
	Bytes    uint64             `json:"bytes_behind"`
	Seen     events.Instant     `json:"seen"`
	// FullDisk is [Status.FullDisk] of the client's site, if it is known here.
	FullDisk string `json:"full_disk,omitempty"`
}

// SyncBeginRequest registers a follower with a directory's owner.
type SyncBeginRequest struct {
	Client string `json:"client"` // SITE.NODE
	Site   string `json:"site"`   // UUID of the follower's site, a peer of the pool
	// Mark is how far the follower's copy reaches; zero for one that is empty.
	Mark events.Mark `json:"mark"`
	// Copying is set if the follower is going to request objects.
	Copying bool `json:"copying"`
	// Tip, if set, is the end of the follower's history. The follower is then registered only if the owner's history
	// contains it.
	Tip *Tip `json:"tip,omitempty"`
}

// Tip is the end of a history.
type Tip struct {
	History string            `json:"history"` // as in [History]; empty if not known
	Claim   events.TagClaimed `json:"claim"`   // of the last tag
	End     events.Mark       `json:"end"`
}

// PositionReportRequest is a follower's report of its position.
type PositionReportRequest struct {
	Position events.PositionCommitted `json:"position"`
	// Over makes the report conditional: it is stored only if the client's latest record has this sequence. Zero stores it
	// unconditionally.
	Over uint64 `json:"over,omitempty"`
}

// PositionReportReply is the reply to a [PositionReportRequest].
type PositionReportReply struct {
	// Overtaken is set if the latest record was a different one, which stays in force.
	Overtaken bool `json:"overtaken"`
	// Twice is set if another running copy reports under the same client name.
	Twice bool `json:"twice,omitempty"`
}

// PositionLastRequest asks for the sequence of a client's latest record.
type PositionLastRequest struct {
	Client string `json:"client"` // SITE.NODE
}

// PositionLastReply is the reply to a [PositionLastRequest].
type PositionLastReply struct {
	Sequence uint64 `json:"sequence"`
}

// SyncCheckRequest is a follower's periodic check that it may still follow.
type SyncCheckRequest struct {
	Client string `json:"client"` // SITE.NODE
	Site   string `json:"site"`   // UUID of the follower's site
}

// SyncCheckReply reports to an admitted follower whether the journal still retains entries for it.
type SyncCheckReply struct {
	// Disconnected is set if entries that the follower needs may be gone. It must sync again.
	Disconnected bool `json:"disconnected"`
	// Resynced tells a copy at the same site which resyncs it can skip when it takes over.
	Resynced uint64 `json:"resynced,omitempty"`
}

// SyncStartRequest asks for the starting state of a first sync. That is sent like an object: its JSON (store.SyncStart)
// is the data of the parts of object 0 of layer 0.
type SyncStartRequest struct {
	Hold      uint64 `json:"hold"`
	PartBytes int    `json:"part_bytes,omitempty"` // as in SyncObjectRequest
}

// SyncEndRequest reports that everything is copied.
type SyncEndRequest struct {
	Hold uint64 `json:"hold"`
}

// SyncObjectsRequest asks which objects of a layer were ever written, from an index on.
type SyncObjectsRequest struct {
	Hold  uint64 `json:"hold"` // from SyncBegin; an expired one is rejected with not_ready
	Layer uint32 `json:"layer"`
	From  uint64 `json:"from"`
	// Imprints requests each object's version and bitmap digests, so that the caller can compare its own.
	Imprints bool `json:"imprints,omitempty"`
	// Most bounds the objects in the reply. Zero leaves the bound to the source. A source of release 0.1.0 rejects the
	// field.
	Most int `json:"most,omitempty"`
}

// SyncObjectsReply lists objects in ascending order. Next is the start of the next page, or zero if the list is
// complete.
type SyncObjectsReply struct {
	Objects []uint64 `json:"objects"`
	Bytes   []uint64 `json:"bytes,omitempty"` // of data that each of Objects holds
	Next    uint64   `json:"next"`
	// Versions and Bitmaps describe each of Objects: its version as a number, and the concatenated digests of its bitmaps.
	// An object with a version includes all entries up to AtLeast that changed it.
	Versions []uint64        `json:"versions,omitempty"`
	Bitmaps  []byte          `json:"bitmaps,omitempty"`
	AtLeast  events.Position `json:"at_least,omitzero"`
}

// SyncObjectRequest asks for an object's content, which is sent to the request's reply subject as a series of
// [events.ObjectPart]. An error is sent in the form of package rpc.
type SyncObjectRequest struct {
	Hold  uint64 `json:"hold"` // as in SyncObjectsRequest
	Layer uint32 `json:"layer"`
	Index uint64 `json:"index"`
	// Have marks the blocks that the caller has, like ObjectPart.Blocks, and Digests are their concatenated digests. The
	// reply omits the blocks that match.
	Have    []byte `json:"have,omitempty"`
	Digests []byte `json:"digests,omitempty"`
	// PartBytes bounds the data of a part. Zero means [events.ObjectPartBytesMax]. A source of release 0.1.0 rejects the
	// field.
	PartBytes int `json:"part_bytes,omitempty"`
}
