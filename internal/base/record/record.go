// Package record has the checksums, frames and decoder that Tidemark's own file and wire formats share.
package record

import (
	"encoding/binary"
	"hash/crc32"
)

// Sizes, in bytes.
const (
	HeaderBytes  = 8 // precedes the body of a frame: its length and its checksum
	TrailerBytes = 4 // follows a record that [AppendTrailer] has ended
)

// Checksum continues the CRC-32C seed over b.
func Checksum(seed uint32, b []byte) uint32 {
	return crc32.Update(seed, crc32.MakeTable(crc32.Castagnoli), b) // the library makes the table once
}

// AppendTrailer appends the checksum of b[start:], big endian. It is for records whose length is known otherwise.
func AppendTrailer(b []byte, start int, seed uint32) []byte {
	return binary.BigEndian.AppendUint32(b, Checksum(seed, b[start:]))
}

// HasTrailer reports whether the first n bytes of b are followed by their checksum.
func HasTrailer(b []byte, n uint64, seed uint32) bool {
	return n+TrailerBytes <= uint64(len(b)) && binary.BigEndian.Uint32(b[n:]) == Checksum(seed, b[:n])
}

// Framing is how a log writes its frames: length (4), CRC-32C of the body (4), body.
type Framing struct {
	Order binary.ByteOrder
	// Uncounted is how many bytes of each body the length leaves out.
	Uncounted int
}

// Seal fills in the first [HeaderBytes] of a frame.
func (f Framing) Seal(frame []byte, seed uint32) {
	body := frame[HeaderBytes:]
	f.Order.PutUint32(frame, uint32(len(body)-f.Uncounted))
	f.Order.PutUint32(frame[4:], Checksum(seed, body))
}

// Cut returns the body of the frame at the start of b, and the bytes after that frame. A frame is a length, a checksum
// that starts from seed, and a body. If the frame is incomplete or damaged, Cut returns nil and b. It also rejects a
// frame with an empty body, because a run of zero bytes could otherwise pass for such a frame.
func (f Framing) Cut(b []byte, seed uint32) (body, rest []byte) {
	if len(b) <= HeaderBytes {
		return nil, b
	}
	end := HeaderBytes + uint64(f.Order.Uint32(b)) + uint64(f.Uncounted)
	if end == HeaderBytes || end > uint64(len(b)) {
		return nil, b
	}
	if Checksum(seed, b[HeaderBytes:end]) != f.Order.Uint32(b[4:]) {
		return nil, b
	}
	return b[HeaderBytes:end], b[end:]
}
