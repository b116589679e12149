package writer

import (
	"context"
)

// rewind fails the changes that a full log did not accept, and frees their positions, which no client has seen. The
// writer then continues from the log's end. Parts of a run that were already logged become void as soon as another
// entry follows them.
func (w *Writer) rewind(ctx context.Context, err error, inFlight *openBatch) error {
	w.mu.Lock()
	w.paused++
	w.rewinding = true
	lost := append([]*openBatch{inFlight}, w.queue...)
	w.queue = nil
	w.mu.Unlock()
	w.failBatches(err, lost)
	// Once all logged entries are applied, the store has the version of every object.
	err = w.applier.Drain(ctx)
	w.mu.Lock()
	defer w.mu.Unlock()
	clear(w.pending)
	w.tag, w.next, w.cut = w.end.mark.Position.Tag(), w.end.mark.Position.Entry()+1, true
	if w.end.inRun { // the run's parts reserve memory until an entry follows, which may be waiting for that memory
		w.marker.wanted = true
	}
	w.marker.since = w.now()
	w.paused--
	w.rewinding = false
	w.changed.Broadcast()
	return err
}

// failBatches releases the reservations of unlogged batches, and fails their changes.
func (w *Writer) failBatches(err error, lost []*openBatch) {
	for _, b := range lost {
		w.unreserve(b.reserved, b.growth)
		for _, c := range b.completions {
			c.done(err)
		}
	}
}

// fail rejects all further changes and fails the unlogged ones. inFlight is the batch that was being published, or nil.
func (w *Writer) fail(err error, inFlight *openBatch) {
	w.mu.Lock()
	w.failure = err
	lost := w.queue
	if inFlight != nil {
		lost = append([]*openBatch{inFlight}, lost...)
	}
	w.queue = nil
	w.publisher = publisherNone
	w.changed.Broadcast()
	w.mu.Unlock()
	w.failBatches(err, lost)
}
