package softlog

import (
	"errors"
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/store/loss"
)

// idleBytes is how many bytes of retired writes the last file may hold. Creating a new file for each write would cost
// two syncs of the folder.
const idleBytes = 1 << 20

const refusal = "the owner has refused writes to it, and keeps them in a conflict image"

// settle stores the outcome of the oldest undelivered write: its version, or never. at is the journal's position.
func (l *Log) settle(number uint64, version, at events.Position) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.settled == len(l.writes) || l.writes[l.settled].Number != number || version == 0 {
		return fmt.Errorf("the outcome %v of write %d comes out of turn", version, number)
	}
	if version == never {
		if err := l.losses.Record(loss.Image{ID: l.writes[l.settled].Image}, at, refusal); err != nil {
			return err
		}
	}
	l.buf = framed(l.buf, &outcome{settled, number, version})
	if _, err := l.append(l.buf); err != nil {
		return err
	}
	l.settleOldest(version)
	return nil
}

func (l *Log) settleOldest(version events.Position) {
	w := l.writes[l.settled]
	for _, b := range w.waiting {
		*b = before{Version: version}
	}
	w.version, w.waiting = version, nil
	l.settled++
	l.undelivered -= w.dataBytes()
}

// Awaited returns the position that the copy must reach for the next write to be retired; false if none waits for it.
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

// Retire removes from the overlay the refused writes, and those that the copy includes at applied.
func (l *Log) Retire(applied events.Position) {
	if awaited, waits := l.Awaited(); !waits || awaited > applied {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.settled > 0 && (l.writes[0].version == never || l.writes[0].version <= applied) {
		w := l.writes[0]
		l.overlay.remove(w)
		for first, count := w.objects(); count > 0 && w.version != never; count-- {
			l.own[objectKey{w.Image, first + count - 1}] = w.version
		}
		l.writes[0], l.writes = nil, l.writes[1:]
		l.settled--
	}
}

// Trim deletes the files that hold only retired writes.
func (l *Log) Trim() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.trim(min(idleBytes, l.limit/4))
}

// trim is Trim, and keeps the last file while it is smaller than idle.
func (l *Log) trim(idle int64) error {
	for len(l.segments) > 0 {
		s := l.segments[0]
		if s.last > l.last-uint64(len(l.writes)) || s == l.newest() && s.end.Load() < idle {
			break
		}
		// Later writes need the outcomes of these writes. Also, files must disappear durably oldest first.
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
