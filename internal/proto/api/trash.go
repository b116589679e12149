package api

import (
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// Requests about images that were removed at a directory's primary and are retained here, served by the directory's
// host.
const (
	TrashList   = "trash.list"   // Nothing -> Trash
	TrashInfo   = "trash.info"   // ImageRequest -> RemovedImage, with its metadata
	TrashRead   = "trash.read"   // TrashReadRequest -> TrashPiece
	TrashRemove = "trash.remove" // ImageRequest -> Nothing
	// TrashRestore is served where the site is primary, and answered when the image is complete; see [rpc.OnLong].
	TrashRestore = "trash.restore" // TrashRestoreRequest -> Image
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
		return RemovedImage{}, fault.New(fault.NotFound, "no removed image %s is kept here: `tidemark mirror trash list %s` shows what is", directory.Join(name), directory)
	case 1:
		return found[0], nil
	}
	names := make([]string, len(found))
	for i, f := range found {
		names[i] = f.Image
	}
	return RemovedImage{}, fault.New(fault.Usage, "%d removed images were called %s; say which: %s", len(found), directory.Join(name), strings.Join(names, ", "))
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
