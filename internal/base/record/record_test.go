package record

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"slices"
	"testing"
)

// The checksum of this body is the check value that is published for CRC-32C, e3069283.
const body = "123456789"

func TestTornOrDamagedFrameIsRefused(t *testing.T) {
	for header, f := range map[string]Framing{
		"09000000839206e3": {Order: binary.LittleEndian},
		"00000008e3069283": {Order: binary.BigEndian, Uncounted: 1},
	} {
		frame := append(make([]byte, HeaderBytes), body...)
		if f.Seal(frame, 0); hex.EncodeToString(frame[:HeaderBytes]) != header {
			t.Errorf("the header is %x, want %s", frame[:HeaderBytes], header)
		}
		if got, rest := f.Cut(slices.Concat(frame, []byte("next")), 0); string(got) != body || string(rest) != "next" {
			t.Errorf("%s: got %q and %q", header, got, rest)
		}
		if got, _ := f.Cut(frame, 1); got != nil {
			t.Errorf("%s: the frame passes with another seed", header)
		}
		for _, bad := range append(damaged(frame), make([]byte, 64)) {
			if got, rest := f.Cut(bad, 0); got != nil || !bytes.Equal(rest, bad) {
				t.Errorf("%s: %x gives %q and %x", header, bad, got, rest)
			}
		}
	}
}

func TestTornOrDamagedTrailerIsRefused(t *testing.T) {
	record := AppendTrailer([]byte("-"+body), 1, 0)[1:]
	if string(record) != body+"\xe3\x06\x92\x83" || !HasTrailer(record, uint64(len(body)), 0) {
		t.Errorf("the record is %x", record)
	}
	for _, bad := range damaged(record) {
		if HasTrailer(bad, uint64(len(body)), 0) {
			t.Errorf("%x passes", bad)
		}
	}
}

// damaged returns b cut at each byte, and with each byte changed.
func damaged(b []byte) (all [][]byte) {
	for i := range b {
		changed := slices.Clone(b)
		changed[i] ^= 1
		all = append(all, b[:i], changed)
	}
	return all
}

func TestDecoderFailureSticks(t *testing.T) {
	whole := binary.AppendUvarint(AppendText(nil, body), 300)
	if d := NewDecoder(whole); d.Text() != body || d.Uint() != 300 || d.Failed() || d.Len() != 0 {
		t.Errorf("%x is not read back", whole)
	}
	for n := range whole {
		d := NewDecoder(whole[:n])
		if d.Text(); d.Uint() != 0 || !d.Failed() {
			t.Errorf("%x passes", whole[:n])
		}
	}
	if d := NewDecoder([]byte{3, 1, 1}); d.Count() != 0 || d.Uint() != 0 || !d.Failed() {
		t.Error("a count beyond the input passes")
	}
}
