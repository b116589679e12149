package softlog

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/loss"
	"tidemark/internal/store"
)

const (
	// WritesMax bounds the writes of a log, and so its memory: each takes about 300 bytes.
	WritesMax = 1 << 19
	// segmentBytes is the size at which a new file is started.
	segmentBytes = 8 << 20
)

var (
	// ErrRevoked ends the sessions of a log that no longer accepts writes.
	ErrRevoked = fault.New(fault.NotReady, "this node is no longer the soft master")
	// ErrLagging refuses a new session while the overlay still has a refused write, which would vanish during the session.
	ErrLagging          = fault.New(fault.NotReady, "the soft master's copy has yet to apply the writes before a refused one")
	errChangedElsewhere = errors.New("it was changed elsewhere while a session had it open, and is not shared")
	errOutOfRange       = fault.New(fault.NoSpace, "the range ends beyond the image")
)

// Base is an image of the node's copy: a [*store.Image].
type Base interface { //nolint:interfacebloat // it is there so that tests need no store
	ID() events.ImageID
	Name() string
	ReadOnly() bool
	Shared() bool
	Version() events.Position
	Size() uint64
	ObjectSize() uint64
	ObjectVersion(index uint64) events.Position
	ReadAt(p []byte, off int64) (int, error)
	Extents(offset, length uint64) ([]store.Extent, error)
}

// Log holds the writes of one directory. Its methods may be called concurrently.
type Log struct {
	fs     vfs.FS
	folder string
	limit  int64         // bytes
	epoch  uint64        // of this opening
	wrote  chan struct{} // signalled by each write
	losses *loss.Tracker

	mu       sync.RWMutex
	segments []*segment // oldest first
	files    uint64     // the number of the newest file
	// writes are the unretired writes, with consecutive numbers up to last. writes[:settled] have their outcomes.
	writes      []*write
	last        uint64
	settled     int
	undelivered uint64 // bytes
	overlay     overlay
	ownVersions map[objectKey]events.Position // the versions that retired writes have left
	sessions    *sessions
	closed      bool
	buf         []byte
}

// sessions is the shared state of the sessions that have begun since the last EndSessions.
type sessions struct {
	ended chan struct{}
	err   error
}

// join returns the state that a new session on image shares with the other sessions. It fails if the log is closed. It
// also fails while the log still shows a write to the image that the owner has refused, because that write would vanish
// during the session.
func (l *Log) join(image events.ImageID) (*sessions, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return nil, ErrRevoked
	}
	if slices.ContainsFunc(l.writes[:l.settled], func(w *write) bool { return w.Image == image && w.version == never }) {
		return nil, ErrLagging
	}
	if l.sessions == nil {
		l.sessions = &sessions{ended: make(chan struct{})}
	}
	return l.sessions, nil
}

// EndSessions ends all sessions. They write nothing more once it returns.
func (l *Log) EndSessions() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.endSessions()
}

func (l *Log) endSessions() {
	if s := l.sessions; s != nil {
		s.err = ErrRevoked
		l.sessions = nil
		close(s.ended)
	}
}

// change appends a guest's write, zeroing or discard (as k says) to the log, split into writes that each fit one
// journal entry. base is the image in the node's copy. by is the state of the guest's session, and since is the copy's
// position when that session began.
func (l *Log) change(by *sessions, since events.Position, base Base, k kind, offset, length uint64, data []byte) error {
	h := head{Kind: k, Image: base.ID(), ImageVersion: base.Version(), Size: base.Size(), ObjectSize: base.ObjectSize()}
	step := (events.ObjectsPerEntryMax - 1) * h.ObjectSize
	if k == written {
		step = min(step, events.PayloadMax)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case by.err != nil:
		return by.err
	case offset+length > h.Size:
		return errOutOfRange
	case l.bytes()+int64(len(data)) > l.limit || len(l.writes)+int(length/step) >= WritesMax:
		return fault.New(fault.NoSpace,
			"the soft master's log is full, with %d writes in %d bytes: it takes more once the owner has them", len(l.writes), l.bytes())
	}

	for end := offset + length; offset < end; offset += h.Length {
		h.Offset = offset
		h.Length = min(end-offset, step)
		err := l.add(h, base, since, data[:h.dataBytes()])
		if errors.Is(err, errChangedElsewhere) {
			return err
		}
		if err != nil {
			code := fault.Internal
			err = diskspace.WrapFull(err, l.folder)
			if diskspace.FullDisk(err) != "" {
				code = fault.NoSpace
			}
			return fault.New(code, "write to the soft master's log: %w", err)
		}
		data = data[h.dataBytes():]
	}
	return nil
}

// add appends one write to the log. For each affected object, it records the version that the writer can see, because
// the owner accepts the write only on exactly that version. base is the image in the node's copy, and since is the
// copy's position when the writer's session began. If another client has changed an object since then and the image is
// not shared, add records a loss and fails. The caller holds mu.
func (l *Log) add(h head, base Base, since events.Position, data []byte) error {
	w := &write{head: h, name: base.Name()}
	w.Number = l.last + 1
	w.Epoch = l.epoch
	w.NameBytes = uint16(len(w.name))
	first, count := w.objects()
	w.before = make([]before, count)
	for i := range w.before {
		key := objectKey{w.Image, first + uint64(i)}
		switch logged := l.overlay[key]; {
		case logged == nil: // the writer sees the copy
			version := base.ObjectVersion(key.index)
			changedElsewhere := version > since && version != l.ownVersions[key]
			if changedElsewhere && !base.Shared() {
				return errors.Join(errChangedElsewhere, l.losses.Record(loss.Image{ID: w.Image}, version, errChangedElsewhere.Error()))
			}
			w.before[i].Version = version
		case logged.last.version != 0: // the writer sees a logged write that the owner has answered
			w.before[i].Version = logged.last.version
		default: // the writer sees an undelivered write, which gets its version only from the owner
			w.before[i].Earlier = logged.last.Number
		}
	}

	l.buf = framed(l.buf, &w.head, w.before)
	l.buf = append(l.buf, w.name...)
	l.buf = append(l.buf, data...)
	s, err := l.append(l.buf)
	if err != nil {
		return err
	}
	l.track(w, s, s.end.Load())
	select {
	case l.wrote <- struct{}{}:
	default:
	}
	return nil
}

// track adds the write w, whose record ends at the byte end of the file s, to the log's state in memory, so that reads
// show it and it gets delivered. If w expects the result of an earlier undelivered write, it is linked to that write,
// which later supplies the version.
func (l *Log) track(w *write, s *segment, end int64) {
	w.segment = s
	w.end = end
	s.last = w.Number
	for i := range w.before {
		if earlier := l.findWrite(w.before[i].Earlier); earlier != nil {
			earlier.waiting = append(earlier.waiting, &w.before[i])
		}
	}
	l.writes = append(l.writes, w)
	l.last = w.Number
	l.undelivered += w.dataBytes()
	l.overlay.add(w)
}

// findWrite returns the write with the given number, or nil if the log does not hold it, as after the copy has applied
// it.
func (l *Log) findWrite(number uint64) *write {
	if number > l.last {
		return nil
	}
	back := l.last - number // how many writes follow it
	if back >= uint64(len(l.writes)) {
		return nil
	}
	return l.writes[uint64(len(l.writes))-1-back]
}

func (l *Log) bytes() (n int64) {
	for _, s := range l.segments {
		n += s.end.Load()
	}
	return n
}

// newest returns the file that is appended to; nil if there is none.
func (l *Log) newest() *segment {
	if len(l.segments) == 0 {
		return nil
	}
	return l.segments[len(l.segments)-1]
}

// append writes a record to the newest file, or to a new one if that is full, and returns the file. mu is held.
func (l *Log) append(record []byte) (*segment, error) {
	s := l.newest()
	if s != nil && s.end.Load() < min(segmentBytes, l.limit/4) {
		return s, s.append(record)
	}
	if s != nil {
		if err := s.seal(); err != nil {
			return nil, err
		}
	}
	s = &segment{name: filepath.Join(l.folder, fmt.Sprintf("%016x%s", l.files+1, suffix)), last: l.last}
	var err error
	if s.file, err = l.fs.Create(s.name); err != nil {
		return nil, err
	}
	if err := l.fs.SyncDir(l.folder); err != nil {
		return nil, errors.Join(err, s.file.Close())
	}
	l.files++
	l.segments = append(l.segments, s)
	return s, s.append(record)
}

// Sync makes all appended records durable.
func (l *Log) Sync() error {
	l.mu.RLock()
	s := l.newest()
	l.mu.RUnlock()
	if s == nil {
		return nil
	}
	return s.sync()
}

// Undelivered returns how many writes have no outcome, and their bytes of data.
func (l *Log) Undelivered() (writes int, bytes uint64) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return len(l.writes) - l.settled, l.undelivered
}

// idleBytes is how many bytes of retired writes the last file may hold. Creating a new file for each write would cost
// two syncs of the folder.
const idleBytes = 1 << 20

const refusal = "the owner has refused writes to it, and keeps them in a conflict image"

// settle stores the owner's outcome for the oldest undelivered write, which must have the given number. version is the
// position that the write got in the journal, or the constant never if the owner refused it. A refusal is also recorded
// as a loss at the journal position at, which makes the image's sessions fail.
func (l *Log) settle(number uint64, version, at events.Position) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.settled == len(l.writes) || l.writes[l.settled].Number != number || version == 0 {
		return fmt.Errorf("the outcome %v of write %d is out of order", version, number)
	}
	if version == never {
		if err := l.losses.Record(loss.Image{ID: l.writes[l.settled].Image}, at, refusal); err != nil {
			return err
		}
	}
	l.buf = framed(l.buf, &outcome{Kind: settled, Number: number, Version: version})
	if _, err := l.append(l.buf); err != nil {
		return err
	}
	l.settleOldest(version)
	return nil
}

// settleOldest marks the oldest undelivered write as delivered, with the version that the owner gave it. It also fills
// that version into the later writes that expect this write's result.
func (l *Log) settleOldest(version events.Position) {
	w := l.writes[l.settled]
	for _, b := range w.waiting {
		*b = before{Version: version}
	}
	w.version = version
	w.waiting = nil
	l.settled++
	l.undelivered -= w.dataBytes()
}

// Awaited returns the position that the node's copy must apply before the log can drop its oldest write. The position
// is zero if the owner has refused that write, which can be dropped at once. The result is false if no write in the log
// has an outcome from the owner yet.
func (l *Log) Awaited() (events.Position, bool) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if l.settled == 0 {
		return 0, false
	}
	if version := l.writes[0].version; version != never {
		return version, true
	}
	return 0, true
}

// Retire drops the oldest writes that reads no longer need from the log: those that the owner has refused, and those
// that the node's copy contains because it has applied the journal up to applied. [Log.Trim] deletes their files later.
func (l *Log) Retire(applied events.Position) {
	if awaited, waits := l.Awaited(); !waits || awaited > applied {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.settled > 0 && (l.writes[0].version == never || l.writes[0].version <= applied) {
		w := l.writes[0]
		l.overlay.remove(w)
		if w.version != never {
			first, count := w.objects()
			for i := range count {
				l.ownVersions[objectKey{w.Image, first + i}] = w.version
			}
		}
		l.writes[0] = nil
		l.writes = l.writes[1:]
		l.settled--
	}
}

// Trim deletes the files that hold only retired writes.
func (l *Log) Trim() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.trim(min(idleBytes, l.limit/4))
}

// trim deletes the oldest files of the log, as long as they hold only retired writes, which the copy has applied or the
// owner has refused. idle is a size in bytes. While the newest file is smaller than that, trim keeps it for further
// writes. The caller holds mu.
func (l *Log) trim(idle int64) error {
	for len(l.segments) > 0 {
		s := l.segments[0]
		lastRetired := l.last - uint64(len(l.writes))
		if s.last > lastRetired || (s == l.newest() && s.end.Load() < idle) {
			break
		}
		// A later write may expect the version that one of this file's writes got. The record of that outcome may be in
		// the newest file, so sync that file first. The folder is synced after each removal, so that the files disappear
		// oldest first even in a crash.
		if err := l.newest().sync(); err != nil {
			return err
		}
		if err := l.fs.Remove(s.name); err != nil {
			return err
		}
		l.segments = slices.Delete(l.segments, 0, 1)
		if err := errors.Join(s.file.Close(), l.fs.SyncDir(l.folder)); err != nil {
			return err
		}
	}
	return nil
}
