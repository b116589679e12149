package api

import (
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// Requests about images that were removed at a directory's primary and are kept here, answered by who
// holds the directory.
const (
	TrashList   = "trash.list"   // Nothing -> Trash
	TrashInfo   = "trash.info"   // ImageRequest -> RemovedImage, with its metadata
	TrashRead   = "trash.read"   // TrashReadRequest -> TrashPiece
	TrashRemove = "trash.remove" // ImageRequest -> Nothing
	// TrashRestore is answered, where the site is primary, when the image is there: see [OnLong].
	TrashRestore = "trash.restore" // TrashRestoreRequest -> Image
)

// Trash is what a node keeps of the images that were removed from a directory.
type Trash struct {
	Keep   float64        `json:"keep_removed_seconds"` // how long; 0: nothing more is kept
	Images []RemovedImage `json:"images"`               // oldest first
}

// RemovedImage is an image that was removed and is kept.
type RemovedImage struct {
	Name string `json:"name"` // POOL/DIR/IMAGE, as it was called
	// Image tells it from others that had the name: IMAGE.removed-POSITION. Under it the image can be
	// read over NBD.
	Image      string            `json:"image"`
	Size       uint64            `json:"size"`        // bytes
	ObjectSize uint64            `json:"object_size"` // bytes
	UsedBytes  uint64            `json:"used_bytes"`  // that come back when it goes
	Removed    events.Instant    `json:"removed"`
	KeptUntil  events.Instant    `json:"kept_until"`
	Metadata   map[string]string `json:"metadata,omitempty"`
}

// Find returns the image of a name: that which it is kept under, or the one that it had if no other
// image that is kept had it.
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

// TrashReadRequest asks for the next content of an image that is kept, between two of its bytes.
type TrashReadRequest struct {
	Image  string `json:"image"` // see RemovedImage.Image
	Offset uint64 `json:"offset"`
	End    uint64 `json:"end"`
}

// TrashPiece is some of an image's content: what lies between the offset that was asked for and Next
// and is not in Data reads as zeroes.
type TrashPiece struct {
	Offset uint64 `json:"offset"` // of Data
	Data   []byte `json:"data,omitempty"`
	Next   uint64 `json:"next"` // where to ask on; the end: that was all
}

// TrashRestoreRequest asks for a new image with the content of one that is kept.
type TrashRestoreRequest struct {
	From  events.DirectoryID `json:"from"`  // whose image it was
	Image string             `json:"image"` // see RemovedImage.Image
	// NewName is what the new image is called.
	NewName string `json:"new_name"`
}
