package softlog

import (
	"encoding/binary"
	"errors"
	"math"

	"tidemark/events"
	"tidemark/internal/store"
)

// kind is the first byte of a record. Existing values must never change.
type kind uint8

const (
	written   kind = 1
	discarded kind = 2
	zeroed    kind = 3
	settled   kind = 4
)

// never is the version of a refused write: no object has it.
const never = events.Position(math.MaxUint64)

var errRecord = errors.New("a record is of no known form")

// head begins the record of a write. The expected versions, the image's name and the data follow.
type head struct {
	Kind   kind
	Number uint64 // in the log
	Line   uint64 // identifies the opening of the log that accepted it
	// The record describes the image, because a refused write is retained even if the image is gone.
	Image            events.ImageID
	ImageVersion     events.Position
	Size, ObjectSize uint64
	Offset, Length   uint64
	NameBytes        uint16
}

// before is the state of one object that a write expects.
type before struct {
	Version events.Position
	Earlier uint64 // if not 0, the number of an earlier write, whose version is meant instead
}

// outcome is the record that settles a write.
type outcome struct {
	Kind    kind
	Number  uint64
	Version events.Position
}

// write is a write in the log.
type write struct {
	head
	name   string
	before []before
	// version is zero while it is undelivered.
	version events.Position
	// waiting are the expected versions of later writes that refer to this one.
	waiting []*before
	segment *segment
	end     int64 // of its record, and so of its data
}

// dataBytes is how much data its record has.
func (h *head) dataBytes() uint64 {
	if h.Kind == written {
		return h.Length
	}
	return 0
}

func (h *head) objects() (first, count uint64) {
	return store.Objects(h.Offset, h.Length, h.ObjectSize)
}

// read fills p with what the write has put at an offset of its image.
func (w *write) read(p []byte, offset uint64) error {
	if w.Kind != written {
		clear(p)
		return nil
	}
	_, err := w.segment.file.ReadAt(p, w.end-int64(w.Offset+w.Length-offset))
	return err
}

// framed encodes parts into buf, after space for the frame header.
func framed(buf []byte, parts ...any) []byte {
	buf = append(buf[:0], make([]byte, frameBytes)...)
	for _, part := range parts {
		buf, _ = binary.Append(buf, binary.LittleEndian, part) // fails only for a type without a fixed size
	}
	return buf
}

func decodeWrite(record []byte) (*write, error) {
	w := &write{}
	n, err := binary.Decode(record, binary.LittleEndian, &w.head)
	if err != nil || w.Kind < written || w.Kind > zeroed || w.ObjectSize == 0 || w.Length == 0 || w.Offset > w.Size || w.Length > w.Size-w.Offset {
		return nil, errRecord
	}
	_, count := w.objects()
	if count > events.ObjectsPerEntryMax {
		return nil, errRecord
	}
	w.before, record = make([]before, count), record[n:]
	if n, err = binary.Decode(record, binary.LittleEndian, w.before); err != nil || w.dataBytes() > events.PayloadMax ||
		uint64(len(record)-n) != uint64(w.NameBytes)+w.dataBytes() {
		return nil, errRecord
	}
	w.name = string(record[n:][:w.NameBytes])
	return w, nil
}
