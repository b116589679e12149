package api

import "tidemark/events"

// Requests that compare a follower's copy with its source. The command line sends the first. A follower sends the
// others to its source, which replies with its own content.
const (
	// MirrorVerify is answered when everything was compared; see [rpc.OnLong]. It is rejected where the directory is
	// primary.
	MirrorVerify = "mirror.verify" // VerifyRequest -> Verified

	VerifyObjects = "verify.objects" // VerifyObjectsRequest -> host.VerifyObjectsReply
	VerifyObject  = "verify.object"  // VerifyObjectRequest -> store.ObjectDigest
	// VerifyOutline and VerifyContent are answered like SyncStart and SyncObject.
	VerifyOutline = "verify.outline" // VerifyOutlineRequest
	VerifyContent = "verify.content" // VerifyContentRequest
)

// VerifyRequest asks a follower to compare its copy with its source.
type VerifyRequest struct {
	// Repair overwrites differences with the source's content.
	Repair bool `json:"repair"`
}

// Verified is the result of a comparison. Everything was compared at Position or after it. An object that no later
// entry changed was compared as of Position, and any other as of one of the later entries, always the same entry on
// both sides.
type Verified struct {
	Position   events.Position `json:"position"`
	Images     int             `json:"images"`
	Snapshots  int             `json:"snapshots"`
	Objects    uint64          `json:"objects"` // compared
	Bytes      uint64          `json:"bytes"`   // of those objects
	Mismatches []Mismatch      `json:"mismatches"`
	// MismatchesTotal includes the mismatches that did not fit into Mismatches.
	MismatchesTotal uint64  `json:"mismatches_total"`
	Repaired        uint64  `json:"repaired"` // mismatches that were repaired
	Seconds         float64 `json:"seconds"`
}

// Mismatch is one object, or one item of metadata, in which a copy differs.
type Mismatch struct {
	Image    string `json:"image"`
	Snapshot string `json:"snapshot"` // empty: the image's current content
	Object   uint64 `json:"object"`
	Offset   uint64 `json:"offset"` // bytes: the start of the first block that differs
	Length   uint64 `json:"length"` // bytes up to the end of the last one
	Blocks   uint64 `json:"blocks"` // how many differ; 0: metadata differ
	Bytes    uint64 `json:"bytes"`  // in those blocks
	Repaired bool   `json:"repaired"`
	// Detail is which metadata differ, or why the mismatch could not be repaired.
	Detail string `json:"detail,omitempty"`
}

// VerifyOutlineRequest asks for all metadata.
type VerifyOutlineRequest struct {
	Site string `json:"site"` // UUID of the follower's site
}

// VerifyObjectsRequest asks for the digests of the objects of an image or a snapshot that
// have a version, from an index on.
type VerifyObjectsRequest struct {
	Site     string            `json:"site"` // UUID of the follower's site
	Image    events.ImageID    `json:"image"`
	Snapshot events.SnapshotID `json:"snapshot"` // 0: the image's current content
	From     uint64            `json:"from"`
}

// VerifyObjectRequest asks for the digests of one object's blocks.
type VerifyObjectRequest struct {
	Site     string            `json:"site"` // UUID of the follower's site
	Image    events.ImageID    `json:"image"`
	Snapshot events.SnapshotID `json:"snapshot"`
	Index    uint64            `json:"index"`
}

// VerifyContentRequest asks for the content of some blocks of an object, sent like the
// object of a first sync.
type VerifyContentRequest struct {
	VerifyObjectRequest
	Blocks []uint64 `json:"blocks"` // a bit for each block
}
