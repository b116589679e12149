package applier

import (
	"context"
	"slices"

	"tidemark/events"
	"tidemark/internal/store"
)

// roomWaiter is one who waits for room.
type roomWaiter struct{ bytes int } // not empty, so that each has its own address

// Room waits until n bytes more may become unapplied, and promises them to the caller,
// who gives the promise back with [Applier.Return] after handing the bytes over (or giving
// them up). Who came first is served first. A single request larger than the bound is let
// through when nothing else is under way. For a run the promise is asked for as a whole,
// before its first part is logged.
func (t *Applier) Room(ctx context.Context, n int) error {
	t.mu.Lock()
	if t.failure == nil && len(t.line) == 0 && t.hasRoom(n) {
		t.reserve(n)
		t.mu.Unlock()
		return nil
	}
	me := &roomWaiter{n}
	t.line = append(t.line, me)
	t.mu.Unlock()
	defer t.leave(me)
	return t.wait(ctx, func() bool {
		switch {
		case t.line[0] != me:
			return false
		case !t.hasRoom(n):
			t.wanted = t.lastSeq
			signal(t.syncWanted)
			return false
		}
		t.reserve(n)
		return true
	})
}

// RoomAhead is [Applier.Room] for one who keeps all others from handing over what they were
// promised: it neither stands in line behind them nor counts what they hold, which would
// be to wait for itself.
func (t *Applier) RoomAhead(ctx context.Context, n int) error {
	return t.wait(ctx, func() bool {
		if t.unapplied > 0 && t.unapplied+n > UnappliedBytesMax {
			t.wanted = t.lastSeq
			signal(t.syncWanted)
			return false
		}
		t.reserve(n)
		return true
	})
}

// leave takes somebody out of the line; the next one looks whether there is room.
func (t *Applier) leave(me *roomWaiter) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.line = slices.DeleteFunc(t.line, func(w *roomWaiter) bool { return w == me })
	t.announce()
}

// hasRoom is called under the lock.
func (t *Applier) hasRoom(n int) bool {
	used := t.unapplied + t.reserved
	return used+n <= UnappliedBytesMax || used == 0
}

// reserve is called under the lock.
func (t *Applier) reserve(n int) {
	t.reserved += n
	t.tellUnderway()
}

// Promised returns how many bytes Room has promised that were not given back.
func (t *Applier) Promised() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.reserved
}

// Press asks for room in the log: a checkpoint now, and a trim of whatever can go.
func (t *Applier) Press() {
	t.pressed.Store(true)
	signal(t.trimDue)
	t.Hurry()
}

const (
	// edgeBytes is what an entry may take in an image's file beside its data: the blocks at
	// its ends are written whole.
	edgeBytes = store.BlockSize
	// recordBytes is what an entry may cost the next checkpoint.
	recordBytes = 1 << 10
)

// enqueue queues messages that are to be applied. It is called under the lock.
func (t *Applier) enqueue(items ...item) {
	t.queue = append(t.queue, items...)
	for _, it := range items {
		t.unapplied += it.bytes
		t.files += it.files
	}
	t.tellUnderway()
}

// inFiles returns what the entries of a message may take in files beside their data.
func (t *Applier) inFiles(m events.JournalMessage) int {
	if b, ok := m.(*events.Batch); ok {
		return len(b.Entries)*edgeBytes + t.cfg.Replica.Growth(b.Entries...)
	}
	return 0
}

// Grow says that images' files are to grow by n bytes with what is on its way to the log; what is
// negative takes that back, once it is logged or given up.
func (t *Applier) Grow(n int) {
	if n == 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.files += n
	t.tellUnderway()
}

// tellUnderway says how much this directory has still to write: what was promised to the log
// and to an image, what was logged to an image, and what was applied to the next checkpoint.
// When the tail has ended that is nothing. It is called under the lock.
func (t *Applier) tellUnderway() {
	if t.failure != nil {
		t.account.Set(0)
		return
	}
	records := (t.marks.Applied.Entries - min(t.marks.Committed.Entries, t.marks.Applied.Entries)) * recordBytes
	t.account.Set(int64(2*t.reserved+t.unapplied+t.files) + int64(records))
}

// Return gives back what Room promised.
func (t *Applier) Return(n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.reserve(-n)
	if len(t.line) > 0 {
		t.announce()
	}
}
