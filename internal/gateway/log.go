package gateway

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"

	"tidemark/events"
	"tidemark/internal/base/record"
	"tidemark/internal/base/vfs"
	"tidemark/internal/proto/clienttable"
)

// A link's front log is two files, 0 and 1, that are written alternately, each from its beginning:
//
//	frame   length (4), CRC-32C (4), kind (1), and the body: a header or a state in JSON, or an entry
//
// The record of a cached write has no versions. They follow in an outcome, an entry that has nothing else.
//
// The first frame is the header. The checksums of the others are seeded with its salt, so that neither the file's old
// content nor a guest's data can pass for a frame. A file is read up to the first invalid frame, and the older file
// counts only if it has the length recorded in the newer one. So what is left after a power loss has no hole.
//
// A file is reused only when all its records are safe, and as late as possible: a site that is promoted by force may
// lack even safe writes.
const (
	logFormat = 1
	// segmentBytes is the size at which the log switches files, unless the other file is still needed.
	segmentBytes = 32 << 20
	frameHead    = record.HeaderBytes + 1
	pageBytes    = 4 << 10

	frameHeader  = 'h'
	frameState   = 's'
	frameRecord  = 'r'
	frameOutcome = 'o'
)

var errNoLog = errors.New("neither file of the front log has a header")

type header struct {
	Format     int    `json:"format"`
	Generation uint64 `json:"generation"` // counts the files that were started
	Salt       uint32 `json:"salt"`
	// Floor is the highest request number in all earlier files, and Before the length of the previous file.
	Floor  uint64    `json:"floor"`
	Before int64     `json:"before"`
	State  linkState `json:"standing"`
}

// frontLog stores the acknowledged requests of one link.
type frontLog struct {
	fs    vfs.FS
	dir   string
	files [2]vfs.File
	head  header // of the file that is written
	end   int64
	stale int64 // how far the file that is written has old content
	// highest is the highest request number that was recorded. Records up to floor may be missing.
	highest, floor uint64
	limit          int64  // [segmentBytes]
	reopened       bool   // it may lack outcomes that an earlier process never received
	inherited      load   // the cached writes without an outcome that it had when it was opened
	failing        bool   // the last write failed
	pending        []byte // frames that are not written yet
	spareSerial    uint64 // of the last [spareRecord]
}

// framing leaves the kind out of a frame's length.
func framing() record.Framing { return record.Framing{Order: binary.BigEndian, Uncounted: 1} }

// appendFrame appends a frame to b. The function body appends the frame's body.
func appendFrame(b []byte, salt uint32, kind byte, body func([]byte) []byte) []byte {
	at := len(b)
	b = append(b, 0, 0, 0, 0, 0, 0, 0, 0, kind) // Seal fills in the length and the checksum
	b = body(b)
	framing().Seal(b[at:], salt)
	return b
}

// asJSON encodes v, and returns a function that appends the encoding to a buffer. Called with nil, that function returns
// just the encoding.
func asJSON(v any) func([]byte) []byte {
	data, _ := json.Marshal(v) // plain data always encode
	return func(b []byte) []byte { return append(b, data...) }
}

// cutFrame returns the first frame of b. kind is zero if there is no valid frame.
func cutFrame(b []byte, salt uint32) (kind byte, body, rest []byte) {
	body, rest = framing().Cut(b, salt)
	if body == nil {
		return 0, nil, rest
	}
	return body[0], body[1:], rest
}

// segment is the content of one file. The State in its header is replaced by the last state in the file.
type segment struct {
	header
	records, outcomes []events.Entry
	bytes             int64
}

// decodeSegment decodes one of the two files of a front log, up to the first invalid frame. A file without a valid
// header is no error: the result is then an empty segment, whose Generation is zero.
func decodeSegment(file []byte) (s segment, err error) {
	kind, body, rest := cutFrame(file, 0)
	if kind != frameHeader || json.Unmarshal(body, &s.header) != nil {
		return segment{}, nil //nolint:nilerr // the file was just being started
	}
	if s.Format != logFormat {
		return segment{}, fmt.Errorf("front log of format %d: %w", s.Format, events.ErrFormat)
	}
	for err == nil && kind != 0 {
		s.bytes = int64(len(file) - len(rest))
		kind, body, rest = cutFrame(rest, s.Salt)
		switch kind {
		case frameState:
			s.State = linkState{}
			err = json.Unmarshal(body, &s.State)
		case frameRecord:
			s.records, err = appendEntry(s.records, body)
		case frameOutcome:
			s.outcomes, err = appendEntry(s.outcomes, body)
		}
	}
	return s, err
}

func appendEntry(all []events.Entry, body []byte) ([]events.Entry, error) {
	e, err := events.DecodeEntry(body)
	return append(all, e), err
}

func byNumber(a, b events.Entry) int { return cmp.Compare(a.Request.Number, b.Request.Number) }

// readLog reads the front log in dir, which consists of two files that are written alternately. It returns the newer
// file's header and state, together with the logged requests of both files, sorted by request number. The older file's
// requests are left out if that file is incomplete. Requests with numbers up to floor may be missing from the result.
func readLog(fsys vfs.FS, dir string) (newer segment, floor uint64, err error) {
	var older segment
	for i := range 2 {
		file, err := vfs.ReadWhole(fsys, filepath.Join(dir, strconv.Itoa(i)))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return newer, 0, err
		}
		if older, err = decodeSegment(file); err != nil {
			return newer, 0, err
		}
		if older.Generation > newer.Generation {
			older, newer = newer, older
		}
	}
	if newer.Generation == 0 {
		return newer, 0, errNoLog
	}

	floor = newer.Floor
	olderIsWhole := older.Generation+1 == newer.Generation && older.bytes == newer.Before
	if olderIsWhole {
		floor = older.Floor
		newer.records = append(older.records, newer.records...)
		newer.outcomes = append(older.outcomes, newer.outcomes...)
	}

	// Give the cached writes the versions from their outcomes.
	slices.SortStableFunc(newer.records, byNumber)
	for _, o := range newer.outcomes {
		if i, found := slices.BinarySearchFunc(newer.records, o, byNumber); found {
			newer.records[i].Version = o.Version
			newer.records[i].Before = o.Before
		}
	}
	return newer, floor, nil
}

func (l *frontLog) openFiles() (err error) {
	for i := range l.files {
		if l.files[i], err = l.fs.Create(filepath.Join(l.dir, strconv.Itoa(i))); err != nil {
			return errors.Join(err, l.close())
		}
	}
	return nil
}

func (l *frontLog) file() vfs.File { return l.files[l.head.Generation%2] }

// createLog creates a front log in dir, with the link's state s, and syncs it so that the state survives a power loss.
// Without that state, the restarted client could not tell the owner that the client no longer has its images open.
func createLog(fsys vfs.FS, dir string, s linkState) (*frontLog, error) {
	l := &frontLog{fs: fsys, dir: dir, limit: segmentBytes}
	err := fsys.MkdirAll(dir)
	if err == nil {
		err = l.openFiles()
	}
	if err == nil {
		err = errors.Join(l.rotate(s), l.allocateSpare(), l.files[1].Sync(), fsys.SyncDir(dir), fsys.SyncDir(filepath.Dir(dir)))
	}
	if err != nil {
		return nil, fmt.Errorf("make a front log: %w", errors.Join(err, l.remove()))
	}
	return l, nil
}

// openLog opens the front log that an earlier process has left in dir. It returns the log, the link's last stored
// state, and committed: the request number up to which all requests were known to be durable at the owner.
func openLog(fsys vfs.FS, dir string) (_ *frontLog, _ linkState, committed uint64, err error) {
	s, floor, err := readLog(fsys, dir)
	if err != nil {
		return nil, linkState{}, 0, err
	}
	spare, err := readSpare(fsys, dir)
	if err != nil {
		return nil, linkState{}, 0, err
	}

	l := &frontLog{fs: fsys, dir: dir, limit: segmentBytes, head: s.header, end: s.bytes, reopened: true, spareSerial: spare.Serial}
	l.highest = max(s.Floor, spare.Floor)
	l.floor = max(floor, spare.Floor)
	// While the log cannot grow, the link's state is stored in the spare file, with the log's generation and end. If the
	// log still ends there, the spare file has the newer state.
	if spare.Generation == s.Generation && spare.End == s.bytes {
		spare.State.Images = s.State.Images
		s.State = spare.State
	}
	_ = l.allocateSpare() // a full disk must not keep the log from being delivered

	for _, e := range s.records {
		l.highest = max(l.highest, e.Request.Number)
		committed = max(committed, e.Request.Answered)
		s.State.Seen = max(s.State.Seen, e.Version)
		s.State.Written.record(e, e.Version)
		if e.Version == 0 { // a cached write without an outcome
			l.inherited.count++
			l.inherited.bytes += dataBytes(e)
		}
	}

	if err := l.openFiles(); err != nil {
		return nil, linkState{}, 0, err
	}
	if err := l.file().Truncate(l.end); err != nil { // frames after a torn one must not become readable again
		return nil, linkState{}, 0, errors.Join(err, l.close())
	}
	return l, s.State, committed, nil
}

// rotate switches the front log to the other of its two files, and so discards that file's old records. It begins the
// file with a new header, which contains the link's state s.
func (l *frontLog) rotate(s linkState) error {
	next := header{
		Format:     logFormat,
		Generation: l.head.Generation + 1,
		Salt:       rand.Uint32() | 1, //nolint:gosec // a guest cannot see it
		Floor:      l.highest,
		Before:     l.end,
		State:      s,
	}
	frame := appendFrame(nil, 0, frameHeader, asJSON(next))
	l.floor = max(l.floor, l.head.Floor)
	file := l.files[next.Generation%2]
	stale, err := file.Size()
	if err != nil {
		return err
	}
	if _, err := file.WriteAt(padPage(frame, 0, stale), 0); err != nil {
		return err
	}
	l.head = next
	l.end = int64(len(frame))
	l.stale = stale
	return nil
}

// padPage returns frames, perhaps padded with zeroes up to the end of their last page. The frames are about to be
// written at the offset at, into a reused log file that has old content up to the offset stale.
//
// The kernel may have evicted the old content from its cache. A write to only a part of such a page would wait until
// the page is read from the disk, but a write of the whole page does not. So the frames are padded if they are the
// first write to reach their last page, and that page is full of old content.
func padPage(frames []byte, at, stale int64) []byte {
	end := at + int64(len(frames))
	pageStart := end / pageBytes * pageBytes
	pageEnd := pageStart + pageBytes
	entersPage := at <= pageStart && pageStart != end
	if !entersPage || pageEnd > stale {
		return frames
	}
	return append(frames, make([]byte, pageEnd-end)...)
}

// add buffers a request, which the next call of write puts into the log. committed is the request number up to which
// all requests are durable at the owner. The record stores that number in the field Answered, from which a restart
// recovers it.
func (l *frontLog) add(e events.Entry, committed uint64) {
	e.Request = events.Request{Number: e.Request.Number, Answered: min(committed, e.Request.Number)}
	l.pending = appendFrame(l.pending, l.head.Salt, frameRecord, func(b []byte) []byte { return events.AppendEntry(b, e) })
	l.highest = max(l.highest, e.Request.Number)
}

// addOutcome buffers the versions that the owner has given to a request that was logged before the owner had it. The
// record is an entry whose event is only a placeholder.
func (l *frontLog) addOutcome(o clienttable.Outcome) {
	e := events.Entry{Version: o.Version, Before: o.Before, Event: events.Flushed{}, Request: events.Request{Number: o.Number}}
	l.pending = appendFrame(l.pending, l.head.Salt, frameOutcome, func(b []byte) []byte { return events.AppendEntry(b, e) })
}

func (l *frontLog) addState(s linkState) {
	l.pending = appendFrame(l.pending, l.head.Salt, frameState, asJSON(s))
}

// write appends the buffered frames to the front log. It does not sync, so they survive a crash of the process but not
// a power loss. If the write fails, the frames are dropped. s is the link's current state.
//
// The log has two files that are used alternately. When the current file is full, write switches to the other file, but
// only if all requests in that file are durable at the owner. committed is the request number up to which that is so.
func (l *frontLog) write(s *linkState, committed uint64) error {
	// The last write has failed. Its dropped frames may have included a newer state, so the state is logged again.
	if l.failing && len(l.pending) > 0 {
		l.addState(*s)
	}
	frames := l.pending
	if len(frames) == 0 {
		return nil
	}
	padded := padPage(frames, l.end, l.stale)
	l.pending = padded[:0]
	_, err := l.file().WriteAt(padded, l.end)
	l.failing = err != nil
	if l.failing {
		l.stale = 0
		return errors.Join(fmt.Errorf("write to the front log: %w", err), l.file().Truncate(l.end))
	}

	l.end += int64(len(frames))
	otherFileIsSafe := l.head.Floor <= committed // Floor is the highest request number in the earlier files
	if l.end >= l.limit && otherFileIsSafe {
		_ = l.rotate(*s) // after a failure the current file stays in use, and the next write tries the switch again
	}
	return nil
}

func (l *frontLog) close() (err error) {
	for i, f := range l.files {
		l.files[i] = nil
		if f != nil {
			err = errors.Join(err, f.Close())
		}
	}
	return err
}

func (l *frontLog) remove() error {
	return errors.Join(l.close(), l.fs.RemoveAll(l.dir), l.fs.SyncDir(filepath.Dir(l.dir)))
}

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

// writeSpare stores the link's state s in the spare file, a preallocated file that can be overwritten when the disk is
// too full for the front log to grow. It also stores the log's floor, the request number up to which records may be
// missing. Both then survive the death of the process.
func (l *frontLog) writeSpare(s linkState) error {
	s.Images = nil // only logged requests need these descriptions, and the log already has the ones that they need
	record := spareRecord{Serial: l.spareSerial + 1, Floor: l.floor, Generation: l.head.Generation, End: l.end, State: s}
	frame := appendFrame(nil, 0, frameState, asJSON(record))
	if len(frame) > spareHalfBytes {
		return fmt.Errorf("the state of %d images does not fit into the spare file", len(s.Written))
	}
	file, err := l.fs.Create(filepath.Join(l.dir, spareFile))
	if err != nil {
		return err
	}
	// The two halves of the file are written alternately, so a torn write leaves the previous record intact.
	half := int64(record.Serial % 2)
	if _, err = file.WriteAt(frame, half*spareHalfBytes); err == nil {
		l.spareSerial = record.Serial
	}
	return errors.Join(err, file.Close())
}

// readSpare reads the spare file in dir, which stores a link's state while its front log cannot grow. Each half of the
// file may have a record. readSpare returns the newer valid record, or a zero record if there is none.
func readSpare(fsys vfs.FS, dir string) (newer spareRecord, err error) {
	file, err := vfs.ReadWhole(fsys, filepath.Join(dir, spareFile))
	if errors.Is(err, fs.ErrNotExist) { // a log that release 0.2.0 has stored has none
		return newer, nil
	}
	secondHalf := file[min(len(file), spareHalfBytes):]
	for _, half := range [][]byte{file, secondHalf} { // cutFrame reads only the first frame
		var record spareRecord
		kind, body, _ := cutFrame(half, 0)
		if kind == frameState && json.Unmarshal(body, &record) == nil && record.Serial > newer.Serial {
			newer = record
		}
	}
	return newer, err
}

// IsLog reports whether a file with this beginning belongs to a front log.
func IsLog(beginning []byte) bool {
	if len(beginning) <= frameHead {
		return false
	}
	kind, body := beginning[frameHead-1], beginning[frameHead:]
	return kind == frameHeader && bytes.HasPrefix(body, []byte(`{"format":`))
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
	if n := len(s.records); err != nil && n > 0 && s.records[n-1].Event == nil { // the record that failed to decode
		s.records = s.records[:n-1]
	}
	return LogFile{Generation: s.Generation, Floor: s.Floor, Requests: len(s.records), linkState: s.State}, s.records, err
}
