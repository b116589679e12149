package events

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// FormatVersion is the version that this package writes, and the newest that it reads.
const FormatVersion = 1

// ErrCorrupt is returned for a malformed message, or one with a wrong checksum.
var ErrCorrupt = errors.New("corrupt message")

// ErrFormat is returned for a message in a newer format than this program supports.
var ErrFormat = errors.New("unknown message format")

// The msgpack type bytes that journal messages use. Header fields are written at full
// width, so that a header has one size and can be filled in after its entries.
const (
	mpArray32 = 0xdd
	mpFixMap  = 0x80
	mpMap16   = 0xde
	mpMap32   = 0xdf
	mpBin32   = 0xc6
	mpBin16   = 0xc5
	mpBin8    = 0xc4
	mpStr8    = 0xd9
	mpStr16   = 0xda
	mpUint8   = 0xcc
	mpUint16  = 0xcd
	mpUint32  = 0xce
	mpUint64  = 0xcf
	mpFalse   = 0xc2
	mpTrue    = 0xc3
)

func appendUint32(b []byte, v uint32) []byte {
	return binary.BigEndian.AppendUint32(append(b, mpUint32), v)
}

func appendUint64(b []byte, v uint64) []byte {
	return binary.BigEndian.AppendUint64(append(b, mpUint64), v)
}

// appendUint appends v to b in the shortest form that msgpack has for it.
func appendUint(b []byte, v uint64) []byte {
	switch {
	case v < 1<<7:
		return append(b, byte(v))
	case v < 1<<8:
		return append(b, mpUint8, byte(v))
	case v < 1<<16:
		return binary.BigEndian.AppendUint16(append(b, mpUint16), uint16(v))
	case v < 1<<32:
		return appendUint32(b, uint32(v))
	default:
		return appendUint64(b, v)
	}
}

func appendArray(b []byte, n int) []byte {
	if n < 16 {
		return append(b, 0x90|byte(n)) // fixarray
	}
	return binary.BigEndian.AppendUint32(append(b, mpArray32), uint32(n))
}

func appendString(b []byte, s string) []byte {
	if len(s) < 32 {
		b = append(b, 0xa0|byte(len(s))) // fixstr
	} else {
		b = binary.BigEndian.AppendUint16(append(b, mpStr16), uint16(len(s)))
	}
	return append(b, s...)
}

func appendBin(b, data []byte) []byte {
	b = binary.BigEndian.AppendUint32(append(b, mpBin32), uint32(len(data)))
	return append(b, data...)
}

// reader parses msgpack from a slice. Its first error is sticky: every later read returns zero. It checks each length
// against the remaining input before it allocates.
type reader struct {
	b   []byte
	err error
}

// fail records that the input is corrupt, unless there is an error already, and drops the rest of the input.
func (r *reader) fail(what string) {
	if r.err == nil {
		r.err = fmt.Errorf("%w: %s", ErrCorrupt, what)
	}
	r.b = nil
}

// take consumes n bytes. The result aliases the message, and is nil after an error.
func (r *reader) take(n uint64) []byte {
	if r.err != nil || n > uint64(len(r.b)) {
		r.fail("it ends too early")
		return nil
	}
	out := r.b[:n:n]
	r.b = r.b[n:]
	return out
}

func (r *reader) byte() byte {
	if s := r.take(1); s != nil {
		return s[0]
	}
	return 0
}

// bigEndian reads an unsigned number of n bytes.
func (r *reader) bigEndian(n uint64) uint64 {
	var v uint64
	for _, c := range r.take(n) {
		v = v<<8 | uint64(c)
	}
	return v
}

// uint reads an unsigned msgpack integer of any width. After an error it returns zero.
func (r *reader) uint() uint64 {
	c := r.byte()
	switch {
	case r.err != nil:
		return 0
	case c < 0x80: // positive fixint
		return uint64(c)
	case c >= mpUint8 && c <= mpUint64:
		return r.bigEndian(1 << (c - mpUint8)) // 1, 2, 4 or 8 bytes
	}
	r.fail("a number was expected")
	return 0
}

// limited reads an unsigned number. If the number exceeds limit, limited marks the message as corrupt and returns zero.
// what names the number in the error.
func (r *reader) limited(limit uint64, what string) uint64 {
	v := r.uint()
	if v > limit {
		r.fail(what + " is out of range")
		return 0
	}
	return v
}

// array reads the header of a msgpack array, and returns the number of elements, or zero after an error. Every element
// takes at least one byte, so a number that exceeds the remaining bytes marks the message as corrupt.
func (r *reader) array() int {
	c := r.byte()
	var n uint64
	switch {
	case r.err != nil:
		return 0
	case c >= 0x90 && c <= 0x9f: // fixarray
		n = uint64(c & 0x0f)
	case c == 0xdc: // array 16
		n = r.bigEndian(2)
	case c == mpArray32:
		n = r.bigEndian(4)
	default:
		r.fail("an array was expected")
		return 0
	}
	if n > uint64(len(r.b)) {
		r.fail("an array is longer than the message")
		return 0
	}
	return int(n)
}

// string reads a msgpack string. After an error it returns "".
func (r *reader) string() string {
	c := r.byte()
	switch {
	case r.err != nil:
		return ""
	case c >= 0xa0 && c <= 0xbf: // fixstr
		return string(r.take(uint64(c & 0x1f)))
	case c == mpStr8:
		return string(r.take(r.bigEndian(1)))
	case c == mpStr16:
		return string(r.take(r.bigEndian(2)))
	}
	r.fail("a string was expected")
	return ""
}

func (r *reader) bool() bool {
	switch c := r.byte(); {
	case r.err != nil || c == mpFalse:
		return false
	case c == mpTrue:
		return true
	}
	r.fail("true or false was expected")
	return false
}

// bin reads binary data. The result aliases the message.
func (r *reader) bin() []byte {
	switch c := r.byte(); {
	case r.err != nil:
		return nil
	case c == mpBin8:
		return r.take(r.bigEndian(1))
	case c == mpBin16:
		return r.take(r.bigEndian(2))
	case c == mpBin32:
		return r.take(r.bigEndian(4))
	}
	r.fail("binary data was expected")
	return nil
}

// skip skips the next msgpack value, with all values that are nested in it. A malformed value marks the message as
// corrupt.
func (r *reader) skip() {
	rest, err := skipValue(r.b, 0)
	if err != nil {
		r.fail(err.Error())
		return
	}
	r.b = rest
}

func appendUints(b []byte, all ...uint64) []byte {
	for _, v := range all {
		b = appendUint(b, v)
	}
	return b
}

func appendList[N ~uint32 | ~uint64](b []byte, all []N) []byte {
	b = appendArray(b, len(all))
	for _, v := range all {
		b = appendUint(b, uint64(v))
	}
	return b
}

// list reads a msgpack array, and calls one to read each element. An array of more than [ObjectsPerEntryMax] elements
// marks the message as corrupt.
func list[T any](r *reader, one func() T) []T {
	n := r.array()
	if n > ObjectsPerEntryMax {
		r.fail("a list is too long")
		return nil
	}
	all := make([]T, 0, n)
	for range n {
		all = append(all, one())
	}
	return all
}

func (r *reader) position() Position { return Position(r.uint()) }

// depthMax is how deep a message may nest. Facts need seven levels.
const depthMax = 8

// checkBounds walks one msgpack value. It rejects input that could make a reflecting decoder allocate or recurse beyond
// the size of the message: lengths that exceed the remaining bytes, deep nesting, extension types, and bytes after the
// value.
func checkBounds(b []byte) error {
	rest, err := skipValue(b, 0)
	if err != nil {
		return err
	}
	if len(rest) != 0 {
		return corrupt("bytes follow the message")
	}
	return nil
}

type corruptError string

func (e corruptError) Error() string        { return ErrCorrupt.Error() + ": " + string(e) }
func (e corruptError) Is(target error) bool { return target == ErrCorrupt }

func corrupt(what string) error { return corruptError(what) }

// shape describes the data after a msgpack type byte. Its length is fixed plus a number of lengthBytes bytes, and
// counts either bytes or nested values.
type shape struct {
	lengthBytes int
	fixed       uint64
	values      uint64 // values per unit of length: 0 for byte strings, 1 array, 2 map
	refused     bool
}

// shapeOf tells from the type byte c of a msgpack value how to find the value's end. The value's length is either known
// from c (fixed), or stored in the next lengthBytes bytes. If values is zero, the length counts bytes. Otherwise it
// counts elements, each of which consists of that many nested values. The comments give msgpack's names of the types.
func shapeOf(c byte) shape {
	switch {
	case c < 0x80, c >= 0xe0, c == 0xc0, c == 0xc2, c == 0xc3: // fixints, nil, false, true
		return shape{}
	case c <= 0x8f: // fixmap
		return shape{fixed: uint64(c & 0x0f), values: 2}
	case c <= 0x9f: // fixarray
		return shape{fixed: uint64(c & 0x0f), values: 1}
	case c <= 0xbf: // fixstr
		return shape{fixed: uint64(c & 0x1f)}
	case c >= 0xc4 && c <= 0xc6: // bin 8, 16, 32
		return shape{lengthBytes: 1 << (c - 0xc4)}
	case c == 0xca, c == 0xcb: // float 32, 64
		return shape{fixed: 4 << (c - 0xca)}
	case c >= 0xcc && c <= 0xcf: // uint 8 to 64
		return shape{fixed: 1 << (c - 0xcc)}
	case c >= 0xd0 && c <= 0xd3: // int 8 to 64
		return shape{fixed: 1 << (c - 0xd0)}
	case c >= 0xd9 && c <= 0xdb: // str 8, 16, 32
		return shape{lengthBytes: 1 << (c - 0xd9)}
	case c == 0xdc, c == 0xdd: // array 16, 32
		return shape{lengthBytes: 2 << (c - 0xdc), values: 1}
	case c == 0xde, c == 0xdf: // map 16, 32
		return shape{lengthBytes: 2 << (c - 0xde), values: 2}
	}
	return shape{refused: true} // the extension types, and the unused 0xc1
}

// skipValue returns the bytes of b that follow its first msgpack value, including all values that are nested in that
// one. depth is how deeply the value is itself nested. skipValue returns [ErrCorrupt] if the value is truncated, nests
// too deeply, or has an extension type.
func skipValue(b []byte, depth int) ([]byte, error) {
	if len(b) == 0 {
		return nil, corrupt("it ends too early")
	}
	if depth > depthMax {
		return nil, corrupt("it nests too deeply")
	}
	s := shapeOf(b[0])
	b = b[1:]
	if s.refused {
		return nil, corrupt("a type that no message uses")
	}
	if len(b) < s.lengthBytes {
		return nil, corrupt("it ends too early")
	}

	var wide [8]byte // the length field, widened to 64 bits
	copy(wide[8-s.lengthBytes:], b[:s.lengthBytes])
	n := s.fixed + binary.BigEndian.Uint64(wide[:])
	b = b[s.lengthBytes:]
	if n > uint64(len(b)) {
		return nil, corrupt("a length exceeds the message")
	}
	if s.values == 0 {
		return b[n:], nil
	}
	var err error
	for range n * s.values {
		if b, err = skipValue(b, depth+1); err != nil {
			return nil, err
		}
	}
	return b, nil
}

func appendBool(b []byte, v bool) []byte {
	if v {
		return append(b, mpTrue)
	}
	return append(b, mpFalse)
}

func (r *reader) uint32(what string) uint32 { return uint32(r.limited(1<<32-1, what)) }
