package softlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"

	"tidemark/events"
	"tidemark/internal/base/record"
	"tidemark/internal/base/vfs"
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

var errRecord = errors.New("a record has an unknown format")

// head begins the record of a write. The expected versions, the image's name and the data follow.
type head struct {
	Kind   kind
	Number uint64 // in the log
	Epoch  uint64 // identifies the opening of the log that accepted it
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
	beforeEnd := int64(w.Offset + w.Length - offset) // the data end where the record does
	_, err := w.segment.file.ReadAt(p, w.end-beforeEnd)
	return err
}

// framed encodes parts into buf, after space for the frame header.
func framed(buf []byte, parts ...any) []byte {
	buf = append(buf[:0], make([]byte, record.HeaderBytes)...)
	for _, part := range parts {
		buf, _ = binary.Append(buf, binary.LittleEndian, part) // fails only for a type without a fixed size
	}
	return buf
}

// decodeWrite decodes the record of a write, without its data. It returns errRecord if the record is inconsistent.
func decodeWrite(record []byte) (*write, error) {
	w := &write{}
	n, err := binary.Decode(record, binary.LittleEndian, &w.head)
	if err != nil {
		return nil, errRecord
	}
	knownKind := w.Kind >= written && w.Kind <= zeroed
	withinImage := w.Offset <= w.Size && w.Length <= w.Size-w.Offset
	if !knownKind || !withinImage || w.ObjectSize == 0 || w.Length == 0 {
		return nil, errRecord
	}

	_, count := w.objects()
	if count > events.ObjectsPerEntryMax {
		return nil, errRecord
	}
	w.before = make([]before, count)
	record = record[n:]
	n, err = binary.Decode(record, binary.LittleEndian, w.before)
	if err != nil {
		return nil, errRecord
	}

	nameAndData := record[n:]
	if w.dataBytes() > events.PayloadMax || uint64(len(nameAndData)) != uint64(w.NameBytes)+w.dataBytes() {
		return nil, errRecord
	}
	w.name = string(nameAndData[:w.NameBytes])
	return w, nil
}

// suffix ends the names of a log's files, which are their numbers.
const suffix = ".log"

func framing() record.Framing { return record.Framing{Order: binary.LittleEndian} }

// segment is one file of a log. Each is synced before the next begins, so only the last can be torn.
type segment struct {
	name string
	file vfs.File
	end  atomic.Int64 // of its records
	last uint64       // the number of the log's last write as of the last append to this file

	// syncing lets one sync serve all waiting callers, and keeps a second sync from missing the first one's error.
	syncing sync.Mutex
	synced  int64
	failure atomic.Pointer[error]
}

// append adds a record, which begins with space for its frame header. The next append overwrites whatever a failed one
// has left.
func (s *segment) append(framed []byte) error {
	if err := s.failure.Load(); err != nil {
		return *err
	}
	framing().Seal(framed, 0)
	if _, err := s.file.WriteAt(framed, s.end.Load()); err != nil {
		return err
	}
	s.end.Add(int64(len(framed)))
	return nil
}

// sync makes the appended records durable. A failure is permanent, because the kernel may have dropped the pages that
// it could not write.
func (s *segment) sync() error {
	wanted := s.end.Load()
	s.syncing.Lock()
	defer s.syncing.Unlock()
	if err := s.failure.Load(); err != nil {
		return *err
	}
	if s.synced >= wanted {
		return nil
	}
	end := s.end.Load()
	if err := s.file.Sync(); err != nil {
		err = fmt.Errorf("sync %s, which is not used again before the node is restarted: %w", s.name, err)
		s.failure.Store(&err)
		return err
	}
	s.synced = end
	return nil
}

// seal durably truncates the file after its last record.
func (s *segment) seal() error {
	if err := s.file.Truncate(s.end.Load()); err != nil {
		return err
	}
	s.syncing.Lock()
	s.synced = -1 // forces the sync, although no record was added
	s.syncing.Unlock()
	return s.sync()
}

// scan calls take with each record and its end offset, and returns the bytes after the last valid one.
func (s *segment) scan(take func(record []byte, end int64) error) (rest []byte, err error) {
	size, err := s.file.Size()
	if err != nil || size == 0 {
		return nil, err
	}
	rest = make([]byte, size)
	if _, err := s.file.ReadAt(rest, 0); err != nil {
		return nil, err
	}
	for {
		var body []byte
		if body, rest = framing().Cut(rest, 0); body == nil {
			return rest, nil
		}
		end := s.end.Add(int64(record.HeaderBytes + len(body)))
		if err := take(body, end); err != nil {
			return nil, err
		}
	}
}
