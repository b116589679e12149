package api

import (
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
)

// ImageNameRequest asks for another, or a further, name of an image.
type ImageNameRequest struct {
	Image   string `json:"image"`
	NewName string `json:"new_name"` // in the same directory
}

// ImageCloneRequest asks for a new image on a protected snapshot.
type ImageCloneRequest struct {
	Image    string `json:"image"`
	Snapshot string `json:"snapshot"`
	NewName  string `json:"new_name"` // in the same directory
}

// ImageFeatureRequest turns a feature of an image on or off.
type ImageFeatureRequest struct {
	Image   string `json:"image"`
	Feature string `json:"feature"`
	Enabled bool   `json:"enabled"`
}

// ImageFillRequest asks for a range to be filled with copies of a pattern.
type ImageFillRequest struct {
	Image   string `json:"image"`
	Offset  uint64 `json:"offset"` // bytes
	Length  uint64 `json:"length"` // bytes, a multiple of the pattern's
	Pattern []byte `json:"pattern"`
}

// ImageCompareRequest is a compare-and-write. If the image does not contain Compare, nothing is written and the request
// fails with version_mismatch.
type ImageCompareRequest struct {
	Image   string `json:"image"`
	Offset  uint64 `json:"offset"` // bytes
	Compare []byte `json:"compare"`
	Data    []byte `json:"data"` // as long as Compare
}

// MetadataRequest names a key of an image's metadata. Value is ignored by MetadataUnset.
type MetadataRequest struct {
	Image string `json:"image"`
	Key   string `json:"key"`
	Value string `json:"value"`
}

// Snapshot describes a snapshot of an image.
type Snapshot struct {
	ID        events.SnapshotID `json:"id"`
	UUID      string            `json:"uuid,omitempty"` // the same at every site; accepted in place of the name
	Name      string            `json:"name"`           // POOL/DIR/IMAGE@SNAPSHOT
	Image     string            `json:"image"`          // the last component
	Snapshot  string            `json:"snapshot"`       // the part after the @
	Size      uint64            `json:"size"`           // bytes, of the image at that time
	Position  events.Position   `json:"position"`       // at which it was made
	Created   events.Instant    `json:"created"`
	Protected bool              `json:"protected"`
	Group     bool              `json:"group"`      // made of the whole directory
	Frozen    bool              `json:"frozen"`     // made while the hosts that had the image open were frozen
	Children  int               `json:"children"`   // clones that are based on it
	UsedBytes uint64            `json:"used_bytes"` // that this copy stores only for the snapshot
}

// SnapRequest names a snapshot of one image or, if Image is empty, of every image of the directory.
type SnapRequest struct {
	Image    string `json:"image"`
	Snapshot string `json:"snapshot"`
}

// SnapCreateRequest asks for a snapshot. With Freeze, the request fails unless the snapshot is frozen.
type SnapCreateRequest struct {
	SnapRequest
	Freeze bool `json:"freeze,omitempty"`
}

// SnapRenameRequest asks for another name of a snapshot.
type SnapRenameRequest struct {
	Image    string `json:"image"`
	Snapshot string `json:"snapshot"`
	NewName  string `json:"new_name"`
}

// SnapLimitRequest sets how many snapshots an image may have. Zero lifts the limit.
type SnapLimitRequest struct {
	Image string `json:"image"`
	Limit uint32 `json:"limit"`
}

// Quarantine describes an image that a copy has quarantined, because an entry for it can never be applied there.
type Quarantine struct {
	Image string `json:"image"`
	// From is the first entry that the image lacks there. The image shows the state before that entry.
	From  events.Position `json:"from"`
	Since events.Instant  `json:"since"` // when that entry was published
	Cause string          `json:"cause"`
	// Absent is set if the copy has nothing of the image to show.
	Absent bool `json:"absent,omitempty"`
}

// Unreadable is a range of an image that could not be read from a copy's files.
type Unreadable struct {
	Image  string `json:"image"`
	Offset uint64 `json:"offset"` // bytes
	Length uint64 `json:"length"` // bytes
	Cause  string `json:"cause"`
	// NotInImage is set if Image itself no longer shows the range.
	NotInImage bool `json:"not_in_image,omitempty"`
	// Snapshots (IMAGE@SNAPSHOT) and Clones are the first others that show it, and More counts the rest.
	Snapshots     []string `json:"snapshots,omitempty"`
	Clones        []string `json:"clones,omitempty"`
	More          int      `json:"more,omitempty"`
	RestorePoints int      `json:"restore_points,omitempty"` // how many show it
	Trash         bool     `json:"trash,omitempty"`          // a removed image shows it
}

// BadBlocks describes the damaged blocks of a copy, and their repairs. Blocks have 4 KiB.
type BadBlocks struct {
	// Unreadable are the first ranges that are bad or cannot be read.
	Unreadable    []Unreadable `json:"unreadable,omitempty"`
	DamagedBlocks uint64       `json:"damaged_blocks,omitempty"`
	// Unrepaired is why the last attempt to repair them has failed.
	Unrepaired string `json:"unrepaired,omitempty"`
	// RepairedBlocks counts from when the node took its seat.
	RepairedBlocks uint64 `json:"repaired_blocks,omitempty"`
	// DiskFailing is why the disk counts as failing, or empty.
	DiskFailing string `json:"disk_failing,omitempty"`
	// LostFiles has an item for each of the directory's folders at the node that has such files.
	LostFiles []LostFiles `json:"lost_files,omitempty"`
	// LostChecksums names the first files of checksums that were found missing, until a scrub has replaced them.
	LostChecksums []string `json:"lost_checksums,omitempty"`
}

// LostFiles are files that were deleted or replaced while a node has them open, and that it has not written again yet.
type LostFiles struct {
	Folder string   `json:"folder"`
	Files  []string `json:"files"` // the first ones, relative to Folder
	Count  int      `json:"count"`
	// Unrestored is why the last attempt to write them again has failed.
	Unrestored string `json:"unrestored,omitempty"`
}

// NeedAttention reports whether there is more to report than successful repairs.
func (b BadBlocks) NeedAttention() bool {
	return len(b.Unreadable)+len(b.LostFiles)+len(b.LostChecksums) > 0 || b.DiskFailing != ""
}

// StandbyBlocks is [BadBlocks] for the standby at a node.
type StandbyBlocks struct {
	Node string `json:"node"`
	BadBlocks
}

// Damage lists what cannot be written to or read from a copy's files.
type Damage struct {
	Quarantined []Quarantine `json:"images_aside,omitempty"`
	BadBlocks
	// ReadErrors counts reads of the copy's files that have failed since it was opened. A repaired read has not.
	ReadErrors uint64 `json:"read_errors,omitempty"`
	// StrayFiles names the files in the copy's folder "layers" that its metadata do not list. They may still contain image
	// data.
	StrayFiles []string `json:"stray_files,omitempty"`
	// Mismatches counts the differences that the last comparison with the source found, and did not repair.
	Mismatches uint64 `json:"verify_mismatches,omitempty"`
}

// ImageRepair is answered after the whole image was read.
var ImageRepair = OfHost[ImageRequest, Repaired]("image.repair", rpc.Long, PrimaryOnly)

// Repaired is the result of repairing an image and its snapshots. Blocks have 4 KiB.
type Repaired struct {
	Objects  uint64       `json:"objects"`  // read
	Damaged  uint64       `json:"damaged"`  // blocks that could not be read
	Repaired uint64       `json:"repaired"` // damaged blocks that are readable again
	Left     []Unreadable `json:"left"`     // where blocks still cannot be read
}

// Requests about images that were removed at a directory's primary and are retained here, served by the directory's
// host.
var (
	TrashList   = OfHost[Nothing, Trash]("trash.list", rpc.Plain, Repeatable|Monitor)
	TrashInfo   = OfHost[ImageRequest, RemovedImage]("trash.info", rpc.Plain, Repeatable) // with its metadata
	TrashRead   = OfHost[TrashReadRequest, TrashPiece]("trash.read", rpc.Plain, Repeatable)
	TrashRemove = OfHost[ImageRequest, Nothing]("trash.remove", rpc.Plain)
	// TrashRestore is served where the site is primary, and answered when the image is complete.
	TrashRestore = OfHost[TrashRestoreRequest, Image]("trash.restore", rpc.Long)
)

// Trash lists the removed images of a directory that a node retains.
type Trash struct {
	Keep   float64        `json:"keep_removed_seconds"` // the retention; 0: no further images are retained
	Images []RemovedImage `json:"images"`               // oldest first
}

// RemovedImage is a removed image that is retained.
type RemovedImage struct {
	Name string `json:"name"` // POOL/DIR/IMAGE, as it was called
	// Image distinguishes it from other images of the same name: IMAGE.removed-POSITION. It can be read over NBD under
	// this name.
	Image      string            `json:"image"`
	Size       uint64            `json:"size"`        // bytes
	ObjectSize uint64            `json:"object_size"` // bytes
	UsedBytes  uint64            `json:"used_bytes"`  // that deleting it frees
	Removed    events.Instant    `json:"removed"`
	KeptUntil  events.Instant    `json:"kept_until"`
	Metadata   map[string]string `json:"metadata,omitempty"`
}

// Find looks up an image by its name in the trash, or by its former name if that is unambiguous.
func (t Trash) Find(directory events.DirectoryName, name string) (RemovedImage, error) {
	var found []RemovedImage
	for _, i := range t.Images {
		switch {
		case i.Image == name:
			return i, nil
		case i.Name == directory.Join(name):
			found = append(found, i)
		}
	}
	switch len(found) {
	case 0:
		return RemovedImage{}, fault.New(fault.NotFound, "no removed image %s is kept here: `%s` shows what is",
			directory.Join(name), hints.Command("mirror", "trash", "list", directory.String()))
	case 1:
		return found[0], nil
	}
	names := lists.Map(found, func(f RemovedImage) string { return f.Image })
	return RemovedImage{}, fault.New(fault.Usage, "%d removed images were called %s; say which: %s",
		len(found), directory.Join(name), strings.Join(names, ", "))
}

// TrashReadRequest asks for the next data of a retained image, within a range of bytes.
type TrashReadRequest struct {
	Image  string `json:"image"` // see RemovedImage.Image
	Offset uint64 `json:"offset"`
	End    uint64 `json:"end"`
}

// TrashPiece is a piece of an image's content. Between the requested offset and Next, everything outside Data reads as
// zeroes.
type TrashPiece struct {
	Offset uint64 `json:"offset"` // of Data
	Data   []byte `json:"data,omitempty"`
	Next   uint64 `json:"next"` // the next offset to request; End if nothing is left
}

// TrashRestoreRequest asks for a new image with the content of a retained one.
type TrashRestoreRequest struct {
	From  events.DirectoryID `json:"from"`  // the directory that had the image
	Image string             `json:"image"` // see RemovedImage.Image
	// NewName is what the new image is called.
	NewName string `json:"new_name"`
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
	// Timeline changes when the image may have gone back in time, as by a rollback or a forced fail-over. Only compare it.
	Timeline string `json:"timeline,omitempty"`
	// Quarantine is set for an image that is quarantined here.
	Quarantine *Quarantine `json:"aside,omitempty"`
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
