package api

import (
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/proto/rpc"
)

// Requests about one directory, served by its host: the journal service where the site is primary, and the replayer
// where it follows. A replica rejects a request that needs a primary with not_primary.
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
	SnapList      = "snap.list"      // ImageRequest -> []Snapshot; an empty name means all images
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
	// JournalImport executes again the events of an exported journal, which may be another directory's.
	JournalImport = "journal.import" // JournalImportRequest -> JournalImportReply

	DirectoryStatus = "status"       // Nothing -> Status
	SessionList     = "session.list" // Nothing -> []Session; only a primary answers
	SyncBegin       = "sync.begin"   // SyncBeginRequest -> source.SyncBeginReply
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
