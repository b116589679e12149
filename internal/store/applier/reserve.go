package applier

import (
	"context"
	"slices"

	"tidemark/events"
	"tidemark/internal/store"
)

// reservation is a waiting call of Reserve.
type roomWaiter struct{ bytes int } // not empty, so that each has its own address

// Reserve waits until n more bytes may be unapplied, and reserves them. The caller calls [Applier.Release] after
// passing the bytes to Logged, or abandoning them. Callers are served in order of arrival. A single request larger than
// the bound is granted when nothing else is unapplied or reserved. A run must be reserved as a whole, before its first
// part is logged.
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

// ReserveAhead is [Applier.Reserve] for a caller that blocks all other writers from using their reservations. It
// neither queues after them nor counts their reservations, because it would then wait for itself.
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

// dequeue removes a waiting reservation, and wakes the next.
func (t *Applier) leave(me *roomWaiter) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.line = slices.DeleteFunc(t.line, func(w *roomWaiter) bool { return w == me })
	t.announce()
}

// fits reports whether n more bytes can be reserved. mu is held.
func (t *Applier) hasRoom(n int) bool {
	used := t.unapplied + t.reserved
	return used+n <= UnappliedBytesMax || used == 0
}

// addReserved changes the reserved bytes by n. mu is held.
func (t *Applier) reserve(n int) {
	t.reserved += n
	t.tellUnderway()
}

// Reserved returns how many bytes are reserved and not yet released.
func (t *Applier) Promised() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.reserved
}

// RequestTrim asks for space in the log: an immediate checkpoint, and a trim of everything that is not needed.
func (t *Applier) Press() {
	t.pressed.Store(true)
	signal(t.trimDue)
	t.Hurry()
}

const (
	// edgeBytes is the space that an entry may take in an image's file beyond its data, because the blocks at its ends are
	// written whole.
	edgeBytes = store.BlockSize
	// recordBytes is what an entry may cost the next checkpoint.
	recordBytes = 1 << 10
)

// enqueue queues messages to be applied. mu is held.
func (t *Applier) enqueue(items ...item) {
	t.queue = append(t.queue, items...)
	for _, it := range items {
		t.unapplied += it.bytes
		t.files += it.files
	}
	t.tellUnderway()
}

// fileOverhead returns the space that a message's entries may take in files beyond their data.
func (t *Applier) inFiles(m events.JournalMessage) int {
	if b, ok := m.(*events.Batch); ok {
		return len(b.Entries)*edgeBytes + t.cfg.Replica.Growth(b.Entries...)
	}
	return 0
}

// AddGrowth accounts for n bytes by which images' files will grow because of entries on their way to the log. A
// negative n undoes that, once the entries are logged or abandoned.
func (t *Applier) Grow(n int) {
	if n == 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.files += n
	t.tellUnderway()
}

// updateAccount reports how much this directory has yet to write: reserved bytes to the log and to an image, logged
// bytes to an image, and the records of applied entries to the next checkpoint. After the applier has ended, that is
// zero. mu is held.
func (t *Applier) tellUnderway() {
	if t.failure != nil {
		t.account.Set(0)
		return
	}
	records := (t.marks.Applied.Entries - min(t.marks.Committed.Entries, t.marks.Applied.Entries)) * recordBytes
	t.account.Set(int64(2*t.reserved+t.unapplied+t.files) + int64(records))
}

// Release releases n bytes of a reservation.
func (t *Applier) Return(n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.reserve(-n)
	if len(t.line) > 0 {
		t.announce()
	}
}
