package api

import (
	"tidemark/events"
	"tidemark/internal/proto/rpc"
)

// CloneImage makes an independent image from a snapshot, in any directory of the site. The policy service serves it.
// The reply does not wait for a copy: see [ClonedImage].
var CloneImage = ofSite[CloneImageRequest, ClonedImage]("directory.clone-image", rpc.Taken, Driver)

// CloneMetadataBytesMax bounds the keys and values of [CloneImageRequest].Metadata together. They are stored in a fact.
const CloneMetadataBytesMax = 4 << 10

// CloneImageRequest asks for a new image with the size and content of a snapshot. It inherits neither metadata nor
// features. A directory that does not exist is created, with its pool's defaults.
type CloneImageRequest struct {
	From events.ImageName `json:"from"` // with a snapshot; UUIDs are accepted
	To   events.ImageName `json:"to"`
	// Metadata are the image's from the moment that it has its name. They also make the request safe to repeat: an image
	// of that name, or a copy under way, counts as the result of this request if it has all of them, even if the snapshot
	// is gone. Otherwise, and always without metadata, the request fails with the code exists.
	Metadata  map[string]string `json:"metadata,omitempty"`
	Bandwidth uint64            `json:"bandwidth,omitempty"` // of a copy, in bytes per second; 0: no limit
}

// Repeats reports whether a request to clone an image is a repetition of the request that made an existing image. asked
// is the request's metadata, and has is the image's. It is a repetition if asked is not empty, and the image has every
// key of asked with the same value.
func Repeats(asked, has map[string]string) bool {
	for key, value := range asked {
		if got, ok := has[key]; !ok || got != value {
			return false
		}
	}
	return len(asked) > 0
}

// ClonedImage says how far a [CloneImage] has come. With neither Image nor Job, the new directory is still being built.
type ClonedImage struct {
	Directory Directory `json:"directory,omitzero"` // of the new image
	// Image is set once the image is whole and takes writes. Until then no image has its name.
	Image *Image `json:"image,omitempty"`
	// Job is set while the content is copied; see [JobWait]. After it has failed, the same request starts another.
	Job *Job `json:"job,omitempty"`
}

// ImageCopy is the part of [CloneImage] that the host of an existing directory serves. Policy sends it.
var ImageCopy = OfHost[ImageCopyRequest, ClonedImage]("image.copy", rpc.Plain, PrimaryOnly) // without the directory

// ImageCopyRequest asks for the result of an earlier request with these metadata. If there is none and From is set, it
// starts a job that copies.
type ImageCopyRequest struct {
	Image     string            `json:"image"`
	Metadata  map[string]string `json:"metadata,omitempty"`
	From      *CopySource       `json:"from,omitempty"`
	Bandwidth uint64            `json:"bandwidth,omitempty"`
}

// CopySource is a snapshot in a directory of the site.
type CopySource struct {
	Directory events.DirectoryID `json:"directory"`
	Name      string             `json:"name"` // POOL/DIR/IMAGE@SNAPSHOT
	Content   Content            `json:"content"`
}
