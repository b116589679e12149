package softlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"path/filepath"
	"strconv"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/loss"
)

// Open opens or creates the log in a folder, which accepts writes up to limit bytes. A torn end is cut off and saved
// next to its file. Any other damage is [fault.Corrupt], and changes nothing.
func Open(fsys vfs.FS, folder string, limit int64, log *slog.Logger) (*Log, error) {
	parent := filepath.Dir(folder)
	if err := errors.Join(fsys.MkdirAll(folder), fsys.SyncDir(parent), fsys.SyncDir(filepath.Dir(parent))); err != nil {
		return nil, fmt.Errorf("make the soft master's log: %w", err)
	}
	losses, err := loss.Open(fsys, folder, log)
	if err != nil {
		return nil, err
	}
	l := &Log{
		fs: fsys, folder: folder, limit: limit, wrote: make(chan struct{}, 1), overlay: overlay{}, ownVersions: map[objectKey]events.Position{},
		losses: losses, epoch: rand.Uint64() | 1, //nolint:gosec // it only has to be new
	}
	if err := l.load(log); err != nil {
		return nil, errors.Join(fmt.Errorf("open the soft master's log in %s: %w", folder, err), l.closeFiles())
	}
	return l, nil
}

// load rebuilds the log's state from its files, in order, and cuts off a torn end of the last file.
//
// An undelivered write may expect an object to have the version that an earlier write gave it. The file of that earlier
// write may have been deleted. load then takes the version from the earlier write's outcome, which is in a later file.
func (l *Log) load(log *slog.Logger) error {
	names, err := l.fs.ReadDir(l.folder)
	if err != nil {
		return err
	}
	var torn []byte
	gone := map[uint64]events.Position{} // the outcomes of writes whose files were deleted
	for _, name := range names {
		digits, isSegment := strings.CutSuffix(name, suffix)
		number, err := strconv.ParseUint(digits, 16, 64)
		if !isSegment || err != nil {
			continue
		}
		skipsFile := l.files != 0 && number != l.files+1
		if len(torn) > 0 || skipsFile { // only the last file may be torn
			return fault.New(fault.Corrupt, "what comes before %s is damaged or missing", name)
		}
		s := &segment{name: filepath.Join(l.folder, name), last: l.last}
		if s.file, err = l.fs.Open(s.name); err != nil {
			return err
		}
		l.files = number
		l.segments = append(l.segments, s)
		torn, err = s.scan(func(record []byte, end int64) error { return l.replay(record, s, end, gone) })
		if err != nil {
			return err
		}
		s.synced = s.end.Load()
	}

	for _, w := range l.writes[l.settled:] {
		for i, b := range w.before {
			if version, known := gone[b.Earlier]; known {
				w.before[i] = before{Version: version}
			} else if b.Earlier != 0 && l.findWrite(b.Earlier) == nil {
				return fault.New(fault.Corrupt, "write %d depends on write %d, which is missing", w.Number, b.Earlier)
			}
		}
	}
	if l.newest() == nil {
		return nil
	}
	return l.cutTornEnd(torn, log)
}

// replay loads one record of the file s. end is the offset at which the record ends. The record is either a write or
// the owner's outcome for a write. If it is the outcome for a write whose file has been deleted, replay puts the
// write's version into the map gone, under the write's number.
func (l *Log) replay(record []byte, s *segment, end int64, gone map[uint64]events.Position) error {
	if kind(record[0]) != settled {
		w, err := decodeWrite(record)
		if err != nil || !l.isNextNumber(w.Number) {
			return fault.New(fault.Corrupt, "%s, before byte %d: %w", s.name, end, errRecord)
		}
		l.track(w, s, end)
		return nil
	}

	var o outcome
	_, err := binary.Decode(record, binary.LittleEndian, &o)
	w := l.findWrite(o.Number)
	// An outcome of a write that is in the files must be for the oldest undelivered one.
	outOfOrder := w != nil && (l.settled == len(l.writes) || w != l.writes[l.settled])
	switch {
	case err != nil || o.Version == 0 || outOfOrder:
		return fault.New(fault.Corrupt, "%s, before byte %d: %w", s.name, end, errRecord)
	case w == nil && o.Number > l.last && len(l.writes) > 0:
		return fault.New(fault.Corrupt, "%s settles write %d, which is missing", s.name, o.Number)
	case w == nil:
		gone[o.Number] = o.Version
		l.last = max(l.last, o.Number)
	default:
		l.settleOldest(o.Version)
	}
	return nil
}

// isNextNumber reports whether a write with this number may come next in the files. Numbers are consecutive from the first
// write on, which may have any later number because the files before it were deleted.
func (l *Log) isNextNumber(number uint64) bool {
	return number > l.last && (len(l.writes) == 0 || number == l.last+1)
}

// cutTornEnd truncates the log's last file after its last valid record, and syncs the file, which a killed process may
// not have done. torn is the bytes after that record. Normally they belong to a write that was never flushed. But the
// disk may have damaged flushed writes, so the bytes are first saved in a separate file.
func (l *Log) cutTornEnd(torn []byte, log *slog.Logger) error {
	s := l.newest()
	if len(torn) > 0 {
		name := fmt.Sprintf("%s.torn-%d", s.name, s.end.Load())
		kept, err := l.fs.Create(name)
		if err == nil {
			_, err = kept.WriteAt(torn, 0)
			err = errors.Join(err, kept.Sync(), kept.Close())
		}
		if err != nil {
			return err
		}
		log.Warn("the soft master's log ends in a torn write; the rest was saved to a separate file", "bytes", len(torn), "file", name)
	}
	return s.seal()
}

// Close ends the sessions, and syncs the log. It deletes the files that hold only retired writes, which the copy has
// applied or the owner has refused. If that leaves the log's folder empty, it removes the folder too.
func (l *Log) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	l.endSessions()
	err := l.trim(0)
	if s := l.newest(); s != nil {
		err = errors.Join(err, s.sync())
		l.losses.Close()
	} else {
		l.losses.Discard()        // with no write left to deliver, no further loss can come
		_ = l.fs.Remove(l.folder) // fails if it still holds losses or torn ends
	}
	return errors.Join(err, l.closeFiles())
}

func (l *Log) closeFiles() (err error) {
	for _, s := range l.segments {
		err = errors.Join(err, s.file.Close())
	}
	return err
}
