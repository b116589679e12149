package api

import "tidemark/internal/proto/rpc"

// GuestImage is the small image in which a guest's directory has its record.
const GuestImage = "tidemark-guest"

// KeyUnprotectedDisks is the key, in the metadata of [GuestImage], that names the guest's disks outside its directory.
// A value that is not empty raises a condition.
const KeyUnprotectedDisks = "tidemark.guest.unprotected"

// KeyStartedAt is the key, in the metadata of a guest's disk, that names the host for which the disk was last fenced.
const KeyStartedAt = "tidemark.guest.started-at"

// Requests for [GuestImage] alone, so that a key can be allowed a guest's record and not its disks. Each carries at most
// [GuestBytesMax].
var (
	GuestRead = OfHost[ByteRange, GuestData]("guest.read", rpc.Plain, Repeatable|Driver|Drill)
	// GuestWrite is refused unless the directory is the clone of a plan's drill. The reply means that the data are flushed.
	GuestWrite = OfHost[GuestData, Nothing]("guest.write", rpc.Taken, PrimaryOnly|Drill)
)

// GuestBytesMax fits into a message of any NATS server, as JSON.
const GuestBytesMax = 256 << 10

// GuestData is a part of [GuestImage].
type GuestData struct {
	Offset uint64 `json:"offset"`
	Data   []byte `json:"data"`
}
