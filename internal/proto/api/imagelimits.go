package api

import (
	"cmp"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/geometry"
)

// Limits of images.
const (
	ImageBytesMax = 1 << 50
	SectorBytes   = 512
)

// CheckCreation validates a request to create an image, in any directory. The error has the code [fault.Usage].
func CheckCreation(r ImageCreateRequest) error {
	return CheckImage(r.Image, r.Size, cmp.Or(r.ObjectSize, geometry.ObjectSizeDefault))
}

// CheckImage validates the name and the sizes of a new image.
func CheckImage(name string, size, objectSize uint64) error {
	if err := events.CheckName(name); err != nil {
		return fault.New(fault.Usage, "%w", err)
	}
	if err := geometry.Check(size, objectSize); err != nil {
		return err
	}
	return CheckImageSize(size)
}

// CheckImageSize validates the size of an image.
func CheckImageSize(size uint64) error {
	if size == 0 || size > ImageBytesMax || size%SectorBytes != 0 {
		return fault.New(fault.Usage, "an image's size is a multiple of %d bytes up to 1 PiB, not %d", SectorBytes, size)
	}
	return nil
}
