package api

import (
	"context"
	"regexp"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/rpc"
)

// Requests that read an image or a snapshot, served by the host of its directory. The host keeps no state for them, so
// a caller may repeat each one at the next host, and leaves nothing if it dies.
var (
	ContentInfo = OfHost[ContentName, Content]("content.info", rpc.Plain, Repeatable|Driver)
	ContentMap  = OfHost[ContentRequest, DataMap]("content.map", rpc.Plain, Repeatable|Driver)
	// ContentRead is answered with a series of one message, the data.
	ContentRead = series[ContentRequest]("content.read", Repeatable|Driver)
)

// SnapKeep tells a primary that the export which takes a snapshot still runs. The export sends it first, and then each
// [SnapKeepInterval]. The primary removes the snapshot of an export that falls silent.
var SnapKeep = OfHost[SnapRequest, Nothing]("snap.keep", rpc.Plain, PrimaryOnly)

// SnapKeepInterval is the time between the requests [SnapKeep] of an export.
const SnapKeepInterval = 5 * time.Second

var exportSnapshot = regexp.MustCompile(`^export-\d{8}T\d{6}Z-[a-z2-7]{6}$`)

// IsExportSnapshot reports whether a name is that of a snapshot which an export has taken for itself.
func IsExportSnapshot(name string) bool { return exportSnapshot.MatchString(name) }

// ContentReadMax bounds the length of a [ContentRead], in bytes. The answer fits into a message of any NATS server.
const ContentReadMax = 512 << 10

// ContentName names an image or, if Snapshot is set, a snapshot of it.
type ContentName struct {
	Image    string `json:"image"`
	Snapshot string `json:"snapshot,omitempty"`
}

// Content describes what a [ContentName] shows. If two descriptions are equal and not Writable, all reads between them
// have seen the same state.
type Content struct {
	// Name has UUIDs where there are any, so it survives a rename.
	Name ContentName `json:"name"`
	Size uint64      `json:"size"` // bytes
	// ObjectSize is zero for a conflict image or a removed one.
	ObjectSize uint64 `json:"object_size,omitempty"` // bytes
	// Writable is set for an image of a primary. Only a snapshot of it stays the same.
	Writable bool `json:"writable,omitempty"`
	// Versions changes whenever a replica applies a change to the image.
	Versions string `json:"versions,omitempty"`
}

// ByteRange is a part of an image.
type ByteRange struct {
	Offset uint64 `json:"offset"`
	Length uint64 `json:"length"`
}

// End returns the offset after the range.
func (r ByteRange) End() uint64 { return r.Offset + r.Length }

// ContentRequest names a range of an image or a snapshot.
type ContentRequest struct {
	ContentName
	ByteRange
}

// ReadContent reads a range of an image or a snapshot from the host of its directory. The range may be at most
// [ContentReadMax] bytes long.
func ReadContent(ctx context.Context, to Target, r ContentRequest) (data []byte, err error) {
	send := func(ctx context.Context, nc *nats.Conn, subject string, _ rpc.Options) error {
		series, err := rpc.CallSeries(nc, subject, r)
		if err != nil {
			return err
		}
		defer series.Close()
		data, err = series.Next(ctx)
		if err == nil && uint64(len(data)) != r.Length {
			return fault.New(fault.Corrupt, "the host has sent %d bytes instead of %d", len(data), r.Length)
		}
		return err
	}
	err = to.Send(ctx, Call{Request: ContentRead.Spec, send: send})
	return data, err
}

// DataMap lists the data at the start of a range, in ascending order. All else before Next reads as zeroes.
type DataMap struct {
	Data []ByteRange `json:"data"`
	Next uint64      `json:"next"` // the next offset to request; the range's end if nothing is left
}

// EachRead calls read, in ascending order, with ranges that together cover all data of an image or snapshot. Each range
// is short enough for one [ContentRead]. Holes are skipped, but a range may span holes of up to gapBytesMax. ask must
// send a [ContentMap], which tells where the data is. name is the image's name for error messages.
func (c Content) EachRead(name string, gapBytesMax uint64, ask func(ContentRequest) (DataMap, error), read func(ByteRange) error) error {
	for at := uint64(0); at < c.Size; {
		m, err := ask(ContentRequest{c.Name, ByteRange{Offset: at, Length: c.Size - at}})
		if err != nil {
			return err
		}
		if m.Next <= at {
			return fault.New(fault.Corrupt, "the host's map of %s ends at byte %d", name, at)
		}
		for _, r := range planReads(m.Data, gapBytesMax) {
			if err := read(r); err != nil {
				return err
			}
		}
		at = m.Next
	}
	return nil
}

// planReads returns the reads that cover the ascending ranges in data. It joins ranges that are at most gapBytesMax
// apart, and splits long ranges, so that no read exceeds [ContentReadMax].
func planReads(data []ByteRange, gapBytesMax uint64) (reads []ByteRange) {
	for _, r := range data {
		if len(reads) > 0 {
			last := &reads[len(reads)-1]
			gap := r.Offset - last.End()
			joined := r.End() - last.Offset
			if gap <= gapBytesMax && joined <= ContentReadMax {
				last.Length = joined
				continue
			}
		}
		for at := r.Offset; at < r.End(); at += ContentReadMax {
			reads = append(reads, ByteRange{Offset: at, Length: min(r.End()-at, ContentReadMax)})
		}
	}
	return reads
}
