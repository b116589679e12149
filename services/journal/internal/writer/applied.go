package writer

import (
	"cmp"
	"slices"
	"sync"
	"testing"

	"tidemark/events"
	"tidemark/internal/store"
)

// unapplied has a writer's logged batches until they are applied, oldest first. No other lock is taken under its own.
type unapplied struct {
	mu      sync.Mutex
	batches []sealedBatch
}

func (u *unapplied) add(s sealedBatch) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.batches = append(u.batches, s)
}

// remove removes and returns the oldest batch, if that is b.
func (u *unapplied) remove(b *events.Batch) (s sealedBatch, found bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if len(u.batches) == 0 || u.batches[0].batch != b {
		return s, false
	}
	s, u.batches[0] = u.batches[0], sealedBatch{}
	u.batches = u.batches[1:]
	return s, true
}

// Unapplied reports whether a mark is the end of a message that is logged but not yet applied.
func (w *Writer) Unapplied(mark events.Mark) bool {
	w.logged.mu.Lock()
	defer w.logged.mu.Unlock()
	return slices.ContainsFunc(w.logged.batches, func(b sealedBatch) bool { return b.batch.Ends().Same(mark) })
}

// Applied tells the writer that the store has applied a message. The writer then forgets the object versions that it
// had tracked for the message's changes, and recycles the message's buffer. The applier calls it in journal order. w is
// nil during the replay that precedes the first claim.
func (w *Writer) Applied(m events.JournalMessage) {
	b, ok := m.(*events.Batch)
	if !ok || w == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for i, e := range b.Entries {
		version := cmp.Or(e.Version, b.Position(i)) // only a replayed request has a version other than its position
		w.dropPending(version, e)
	}
	s, found := w.logged.remove(b)
	if !found {
		return // not our batch: the log ended inside a run, which our claim made void
	}
	if testing.Testing() { // only in tests, because the check hashes every write once more
		w.checkUnchanged(b, s.buffer)
	}
	w.buffers.put(s.buffer)
	for _, piece := range s.pieces {
		w.buffers.put(piece)
	}
}

// checkUnchanged reports a message whose buffer has changed since it was sealed. The store has read that buffer, so this
// copy would differ from the journal and from every other copy, with valid checksums.
func (w *Writer) checkUnchanged(b *events.Batch, buffer []byte) {
	if now, err := events.DecodeBatch(buffer); err != nil || !now.End.Same(b.End) {
		w.logger.Error("broken invariant: a message has changed before it was applied", "position", b.End.Position.String())
	}
}

// dropPending forgets the versions that an applied entry has given to its objects, because the store has them now.
// w.pending tracks the versions of changes that have a position but are not applied yet. An object that a later change
// has given another version stays in it. The caller holds w.mu.
func (w *Writer) dropPending(version events.Position, e events.Entry) {
	image, offset, length, ok := events.Range(e.Event)
	if !ok {
		return
	}
	img, ok := w.store.Image(image)
	if !ok {
		return
	}
	first, count := store.Objects(offset, length, img.ObjectSize())
	for index := first; index < first+count; index++ {
		key := objectKey{image, index}
		if w.pending[key] == version {
			delete(w.pending, key)
		}
	}
}
