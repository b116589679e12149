// Package geometry says how an image may be divided into objects. Requests and the store share these limits, and the
// store does not import the requests.
package geometry

import (
	"math/bits"

	"tidemark/internal/base/fault"
)

// Limits of objects.
const (
	ObjectSizeDefault = 4 << 20  // bytes
	ObjectSizeMin     = 4 << 10  // bytes: one block of the store
	ObjectSizeMax     = 32 << 20 // bytes
	// ObjectsMax is the most objects that an image can have: 256 TiB of the default size.
	ObjectsMax = 1 << 26
)

// Check returns an error with the code [fault.Usage] unless an image can have this size and object size, in bytes.
func Check(size, objectSize uint64) error {
	if objectSize < ObjectSizeMin || objectSize > ObjectSizeMax || bits.OnesCount64(objectSize) != 1 {
		return fault.New(fault.Usage, "an object size of %d bytes: it is a power of two from %d to %d",
			objectSize, ObjectSizeMin, ObjectSizeMax)
	}
	if size == 0 || size > ObjectsMax*objectSize {
		return fault.New(fault.Usage, "an image of %d bytes: with objects of %d bytes it has 1 to %d bytes",
			size, objectSize, ObjectsMax*objectSize)
	}
	return nil
}
