package gateway

import (
	"bytes"
	"errors"

	"tidemark/events"
)

// IsLog reports whether a file with this beginning belongs to a front log.
func IsLog(beginning []byte) bool {
	return len(beginning) > frameHead && beginning[frameHead-1] == frameHeader && bytes.HasPrefix(beginning[frameHead:], []byte(`{"format":`))
}

// LogFile describes one file of a front log, for display.
type LogFile struct {
	// Generation is higher in the newer of the two files.
	Generation uint64 `json:"generation"`
	// Floor is the highest number of a request in the files before it.
	Floor    uint64 `json:"floor"`
	Requests int    `json:"requests"`
	linkState
}

// DecodeLog reads one file of a front log as far as a client would. On an error it also returns what it has read so
// far.
func DecodeLog(file []byte) (LogFile, []events.Entry, error) {
	s, err := decodeSegment(file)
	if err == nil && s.Generation == 0 {
		err = errors.New("the header of the front log is damaged")
	}
	if n := len(s.records); err != nil && n > 0 && s.records[n-1].Event == nil {
		s.records = s.records[:n-1]
	}
	return LogFile{s.Generation, s.Floor, len(s.records), s.State}, s.records, err
}
