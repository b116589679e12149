package gateway

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"tidemark/internal/base/vfs"
)

// The spare file stores a link's state while its log cannot grow. It is written in full when the log is opened, because
// a full disk still allows overwrites, unless it is copy-on-write. Its two halves are used alternately, one frame each,
// so a kill during a write leaves the previous frame intact.
const (
	spareFile      = "spare"
	spareHalfBytes = 64 << 10
)

// spareRecord is the frame in a half of the spare file.
type spareRecord struct {
	Serial uint64 `json:"serial"`
	Floor  uint64 `json:"floor"`
	// Generation and End are where the log ended. If the log has grown since, it has a later state.
	Generation uint64    `json:"generation"`
	End        int64     `json:"end"`
	State      linkState `json:"standing"`
}

// allocateSpare extends the spare file to its full size, and preserves its content.
func (l *frontLog) allocateSpare() error {
	file, err := l.fs.Create(filepath.Join(l.dir, spareFile))
	if err != nil {
		return err
	}
	size, err := file.Size()
	if err == nil && size < 2*spareHalfBytes {
		_, err = file.WriteAt(make([]byte, 2*spareHalfBytes-size), size)
	}
	return errors.Join(err, file.Close())
}

// writeSpare makes a state and the log's floor survive the death of the process.
func (l *frontLog) writeSpare(s linkState) error {
	s.Images = nil // only records need them, and the log has those of its records
	record := spareRecord{l.spareSerial + 1, l.floor, l.head.Generation, l.end, s}
	frame := appendFrame(nil, 0, frameState, asJSON(record))
	if len(frame) > spareHalfBytes {
		return fmt.Errorf("the state of %d images does not fit into the spare file", len(s.Written))
	}
	file, err := l.fs.Create(filepath.Join(l.dir, spareFile))
	if err != nil {
		return err
	}
	if _, err = file.WriteAt(frame, int64(record.Serial%2)*spareHalfBytes); err == nil {
		l.spareSerial = record.Serial
	}
	return errors.Join(err, file.Close())
}

// readSpare returns the newer record of the spare file, or a zero one.
func readSpare(fsys vfs.FS, dir string) (newer spareRecord, err error) {
	file, err := vfs.ReadWhole(fsys, filepath.Join(dir, spareFile))
	if errors.Is(err, fs.ErrNotExist) { // a log of release 0.2.0
		return newer, nil
	}
	for _, half := range [][]byte{file, file[min(len(file), spareHalfBytes):]} {
		var record spareRecord
		kind, body, _ := cutFrame(half, 0)
		if kind == frameState && json.Unmarshal(body, &record) == nil && record.Serial > newer.Serial {
			newer = record
		}
	}
	return newer, err
}
