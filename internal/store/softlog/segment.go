package softlog

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"sync"
	"sync/atomic"

	"tidemark/internal/base/vfs"
)

// suffix ends the names of a log's files, which are their numbers.
const suffix = ".log"

// frameBytes is what precedes each record in a file: its length and its CRC-32C.
const frameBytes = 8

func checksum(record []byte) uint32 { return crc32.Checksum(record, crc32.MakeTable(crc32.Castagnoli)) }

// segment is one file of a log. Each is synced before the next begins, so only the last can be torn.
type segment struct {
	name string
	file vfs.File
	end  atomic.Int64 // of its records
	last uint64       // the number of the log's last write when this one was appended to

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
	record := framed[frameBytes:]
	binary.LittleEndian.PutUint32(framed, uint32(len(record)))
	binary.LittleEndian.PutUint32(framed[4:], checksum(record))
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
	s.synced = -1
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
	for len(rest) > frameBytes {
		length := int64(binary.LittleEndian.Uint32(rest))
		if length == 0 || length > int64(len(rest)-frameBytes) {
			break
		}
		record := rest[frameBytes:][:length]
		if checksum(record) != binary.LittleEndian.Uint32(rest[4:]) {
			break
		}
		if err := take(record, s.end.Add(frameBytes+length)); err != nil {
			return nil, err
		}
		rest = rest[frameBytes+length:]
	}
	return rest, nil
}
