package clientproto

import (
	"bytes"
	"errors"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/clienttable"
)

func samples() [][]byte {
	versions, busy := []events.Position{1, events.At(9, 9)}, fault.New(fault.Busy, "it is")
	return [][]byte{
		(&Done{clienttable.Outcome{Number: 1, Version: 2, Before: versions, Refused: true, Made: 3}, 4, 5}).Append(nil),
		Failed{300, busy}.Append(nil),
		(&Call{1, Read, clienttable.Subject{Image: 2, Snapshot: 3}, 1 << 50, 4096, []byte("body")}).Append(nil),
		(&Answer{1, busy, versions, []byte("body")}).Append(nil),
		(&Answer{ID: 2}).Append(nil),
		Leases{3, []events.ImageID{1, 200}}.Append(nil),
	}
}

// again decodes a frame, and encodes the result.
func again(frame []byte) ([]byte, error) {
	switch body := frame[1:]; frame[0] {
	case KindDone:
		d, err := DecodeDone(body)
		return d.Append(nil), err
	case KindFailed:
		f, err := DecodeFailed(body)
		return f.Append(nil), err
	case KindCall:
		c, err := DecodeCall(body)
		return c.Append(nil), err
	case KindAnswer:
		a, err := DecodeAnswer(body)
		return a.Append(nil), err
	case KindLeases:
		l, err := DecodeLeases(body)
		return l.Append(nil), err
	}
	return nil, ErrMalformed
}

func TestFramesComeBack(t *testing.T) {
	for _, frame := range samples() {
		if got, err := again(frame); err != nil || !bytes.Equal(got, frame) {
			t.Errorf("%x has become %x: %v", frame, got, err)
		}
		if _, err := again(frame[:2]); !errors.Is(err, ErrMalformed) {
			t.Errorf("the beginning of %x: %v", frame, err)
		}
	}
}

func FuzzFrames(f *testing.F) {
	for _, frame := range samples() {
		f.Add(frame[0], frame[1:])
	}
	f.Fuzz(func(t *testing.T, kind byte, body []byte) {
		once, err := again(append([]byte{kind}, body...))
		if err != nil {
			return
		}
		if twice, err := again(once); err != nil || !bytes.Equal(once, twice) {
			t.Errorf("%x has become %x: %v", once, twice, err)
		}
	})
}
