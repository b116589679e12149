package api

import (
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/proto/rpc"
)

// Requests about one directory, served by its host: the journal service where the site is primary, and the replayer
// where it follows. A replica rejects a request that needs a primary with not_primary.
var (
	ImageCreate = OfHost[ImageCreateRequest, Image]("image.create", rpc.Plain, PrimaryOnly|Driver)
	ImageList   = OfHost[Nothing, []Image]("image.list", rpc.Plain, Repeatable|Monitor|Gateway)
	ImageInfo   = OfHost[ImageRequest, Image]("image.info", rpc.Plain, Repeatable|Monitor|Driver)
	ImageResize = OfHost[ImageResizeRequest, Image]("image.resize", rpc.Plain, PrimaryOnly|Driver)
	ImageRemove = OfHost[ImageRequest, Nothing]("image.remove", rpc.Taken, Repeatable|PrimaryOnly|Driver)
	ImageRename = OfHost[ImageNameRequest, Image]("image.rename", rpc.Plain, PrimaryOnly|Driver)
	ImageLink   = OfHost[ImageNameRequest, Image]("image.link", rpc.Plain, PrimaryOnly)
	ImageClone  = OfHost[ImageCloneRequest, Image]("image.clone", rpc.Plain, PrimaryOnly)
	// ImagePurge is ImageRemove, and first removes the image's snapshots. It removes nothing if one is protected or open.
	ImagePurge = OfHost[ImageRequest, Nothing]("image.purge", rpc.Taken, Repeatable|PrimaryOnly)
	// ImageFlatten and ImageFeature may have to copy the image.
	ImageFlatten  = OfHost[ImageRequest, Image]("image.flatten", rpc.Long, PrimaryOnly)
	ImageFeature  = OfHost[ImageFeatureRequest, Image]("image.feature", rpc.Long, PrimaryOnly|Driver)
	ImageFill     = OfHost[ImageFillRequest, Nothing]("image.fill", rpc.Plain, PrimaryOnly)
	ImageCompare  = OfHost[ImageCompareRequest, Nothing]("image.compare", rpc.Plain, PrimaryOnly)
	MetadataSet   = OfHost[MetadataRequest, Nothing]("meta.set", rpc.Plain, PrimaryOnly|Driver)
	MetadataList  = OfHost[ImageRequest, map[string]string]("meta.list", rpc.Plain, Repeatable|Monitor|Driver)
	MetadataUnset = OfHost[MetadataRequest, Nothing]("meta.remove", rpc.Plain, PrimaryOnly|Driver)
	SnapCreate    = OfHost[SnapCreateRequest, []Snapshot]("snap.create", rpc.Taken, PrimaryOnly|Driver)
	SnapList      = OfHost[ImageRequest, []Snapshot]("snap.list", rpc.Plain, Repeatable|Monitor|Driver) // an empty name means all images
	SnapRemove    = OfHost[SnapRequest, Nothing]("snap.remove", rpc.Taken, Repeatable|PrimaryOnly|Driver)
	SnapRename    = OfHost[SnapRenameRequest, Snapshot]("snap.rename", rpc.Plain, PrimaryOnly)
	SnapProtect   = OfHost[SnapRequest, Snapshot]("snap.protect", rpc.Plain, PrimaryOnly)
	SnapUnprotect = OfHost[SnapRequest, Snapshot]("snap.unprotect", rpc.Plain, PrimaryOnly)
	SnapRollback  = OfHost[SnapRequest, Nothing]("snap.rollback", rpc.Plain, PrimaryOnly)
	SnapLimit     = OfHost[SnapLimitRequest, Nothing]("snap.limit", rpc.Plain, PrimaryOnly)

	JournalInfo   = OfHost[Nothing, Journal]("journal.info", rpc.Plain, Repeatable|Monitor)
	JournalStatus = OfHost[Nothing, JournalState]("journal.status", rpc.Plain, Repeatable|Monitor)
	JournalTags   = OfHost[Nothing, []Tag]("journal.tags", rpc.Plain, Repeatable|Monitor)
	// JournalLoss reports what a reset would lose. Both may take long.
	JournalLoss       = OfHost[Nothing, JournalLost]("journal.loss", rpc.Long, PrimaryOnly)
	JournalReset      = OfHost[JournalResetRequest, JournalResetReply]("journal.reset", rpc.Long, PrimaryOnly)
	JournalDisconnect = OfHost[JournalFollowerRequest, Nothing]("journal.disconnect", rpc.Plain, PrimaryOnly)
	// JournalResetLocal discards a local journal that cannot be opened, and reports the effect on its images.
	JournalResetLocal = OfHost[Nothing, string]("journal.reset-local", rpc.Long, PrimaryOnly)
	// JournalImport executes again the events of an exported journal, which may be another directory's.
	JournalImport = OfHost[JournalImportRequest, JournalImportReply]("journal.import", rpc.Plain, PrimaryOnly)

	DirectoryStatus = OfHost[Nothing, Status]("status", rpc.Plain, Repeatable|Monitor|Driver)
	SessionList     = OfHost[Nothing, []Session]("session.list", rpc.Plain, Repeatable|Driver) // only a primary answers
	SyncCheck       = OfHost[SyncCheckRequest, SyncCheckReply]("sync.check", rpc.Plain, Repeatable)
	SyncObjects     = OfHost[SyncObjectsRequest, SyncObjectsReply]("sync.objects", rpc.Plain)
	// SyncStart and SyncObject are answered in binary, in several messages.
	SyncStart  = series[SyncStartRequest]("sync.start")
	SyncObject = series[SyncObjectRequest]("sync.object")
	SyncEnd    = OfHost[SyncEndRequest, Nothing]("sync.end", rpc.Plain)
	SyncFeed   = OfHost[FeedRequest, FeedReply]("sync.feed", rpc.Plain)
	// PositionReport reports a follower's position, which the host stores in POSITIONS.
	PositionReport = OfHost[PositionReportRequest, PositionReportReply]("position", rpc.Plain)
	PositionLast   = OfHost[PositionLastRequest, PositionLastReply]("position.last", rpc.Plain, Repeatable)
)

// A Pattern names requests to a host in a grant, where no declaration does.
type Pattern string

// String returns the pattern.
func (p Pattern) String() string { return string(p) }

func (p Pattern) spec() Spec { return Spec{Name: string(p)} }

// The requests that only followers send. Some are declared beside their types, which belong to the store.
const (
	SyncRequests   Pattern = "sync.*"
	VerifyRequests Pattern = "verify.*"
	SyncBeginName  Pattern = "sync.begin"
)

// HostSubjects matches every request about a directory.
const HostSubjects = "tidemark.api.holder.>"

// SeatSubject returns the subject of a request to the host of one seat. Each seat has its own subjects, because hosts
// that shared a subject would get each other's requests.
func SeatSubject(seat events.SeatID, request Declaration) string {
	return "tidemark.api.holder." + seat.Token() + "." + request.spec().Name
}

// AtSeat returns a copy of a directory's handlers that listen at the subjects of a seat instead of the owner's
// subjects. A seat without a node is the owner's seat, so its handlers stay as they are.
func AtSeat(seat events.SeatID, handlers []rpc.Handler) []rpc.Handler {
	owners := HostSubject(seat.Directory, Pattern(""))
	moved := slices.Clone(handlers)
	for i, h := range handlers {
		if request, ok := strings.CutPrefix(h.Subject, owners); ok && seat.Node != "" {
			moved[i].Subject = SeatSubject(seat, Pattern(request))
		}
	}
	return moved
}

// HostSubject returns the subject of a request about a directory, which its owner serves.
func HostSubject(id events.DirectoryID, request Declaration) string {
	return SeatSubject(events.SeatID{Directory: id}, request)
}

// Inside returns the ID under which a directory's host takes the registrations and positions of followers at its own
// site. A peer is granted a directory's real ID alone, so NATS keeps it from these subjects.
func Inside(id events.DirectoryID) events.DirectoryID { return "inside~" + id }
