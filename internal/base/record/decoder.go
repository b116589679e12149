package record

import "encoding/binary"

// Decoder reads varints and byte strings. Its first failure sticks and all later reads return zero, so the caller
// checks once, at the end.
type Decoder struct {
	rest   []byte
	failed bool
}

// NewDecoder returns a decoder of b.
func NewDecoder(b []byte) Decoder { return Decoder{rest: b} }

// Fail marks the input as malformed.
func (d *Decoder) Fail() {
	d.rest = nil
	d.failed = true
}

// Failed reports whether the input was malformed.
func (d *Decoder) Failed() bool { return d.failed }

// Len returns how many bytes are left.
func (d *Decoder) Len() int { return len(d.rest) }

// Uint reads an unsigned varint.
func (d *Decoder) Uint() uint64 {
	v, n := binary.Uvarint(d.rest)
	if n <= 0 {
		d.Fail()
		return 0
	}
	d.rest = d.rest[n:]
	return v
}

// Count reads the number of items in a list that follows. Each item takes at least one byte, so a number that exceeds
// the remaining bytes marks the input as malformed, and Count returns zero. So malformed input cannot make the caller
// allocate a huge list.
func (d *Decoder) Count() int {
	n := d.Uint()
	if n > uint64(len(d.rest)) {
		d.Fail()
		return 0
	}
	return int(n)
}

// Bytes reads n bytes, which alias the input.
func (d *Decoder) Bytes(n uint64) (b []byte) {
	if n > uint64(len(d.rest)) {
		d.Fail()
		return nil
	}
	b, d.rest = d.rest[:n], d.rest[n:]
	return b
}

// Rest reads all remaining bytes.
func (d *Decoder) Rest() []byte { return d.Bytes(uint64(len(d.rest))) }

// Text reads a string that [AppendText] has written.
func (d *Decoder) Text() string { return string(d.Bytes(d.Uint())) }

// AppendText appends a string after its length.
func AppendText(b []byte, s string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}
