package writer

import (
	"context"
	"sync/atomic"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/store/applier"
)

var errPredecessorFailed = fault.New(fault.Busy, "what was to come before it was refused")

// runBytesMax bounds the entries of a run, in bytes. Their message buffers take up to a third more.
const runBytesMax = applier.RunBytesMax / 4 * 3

// batchOverhead is the size of a message without its entries, in bytes.
const batchOverhead = 128

// SubmitRun places the parts of one change at consecutive positions. Either all of them take effect, or none. done is
// called once: when the last part is logged (or flushed, if it is Safe), or when any part has failed.
func (w *Writer) SubmitRun(ctx context.Context, parts []Change, done func(error)) {
	if len(parts) == 1 {
		w.Submit(ctx, parts[0], done)
		return
	}
	w.SubmitParts(ctx, parts, nil, done)
}

// SubmitParts is [Writer.SubmitRun] if aborted is nil. Otherwise the caller has paused the writer, and the parts bypass
// the pause. They are refused if aborted is set by the time they would be placed.
func (w *Writer) SubmitParts(ctx context.Context, parts []Change, aborted *atomic.Bool, done func(error)) {
	if len(parts) == 0 || len(parts) > events.PartsMax {
		done(fault.New(fault.Usage, "the request would take %d entries; 1 to %d are possible", len(parts), events.PartsMax))
		return
	}
	size, growth := 0, 0
	for i := range parts {
		parts[i].growth = w.growth(&parts[i])
		size, growth = size+parts[i].size(), growth+parts[i].growth
	}
	if size > runBytesMax {
		done(fault.New(fault.Usage, "the request would take %d bytes of the journal; %d are possible", size, runBytesMax))
		return
	}
	memory := w.applier.Room
	if aborted != nil { // the changes that have reserved the memory are waiting for this caller
		memory = w.applier.RoomAhead
	}
	if err := w.reserve(ctx, parts[0].spaceClass(), size, growth, memory); err != nil {
		done(err)
		return
	}
	if err := w.enqueueRun(parts, size, aborted, done); err != nil {
		w.unreserve(size, growth)
		done(err)
	}
}

// enqueueRun places the parts in one critical section, so that no entry comes between them. A run that exceeds one
// message gets messages of its own, so that its neighbors need not wait until it is complete.
func (w *Writer) enqueueRun(parts []Change, size int, aborted *atomic.Bool, done func(error)) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if aborted == nil {
		w.awaitUnpaused()
	} else if w.awaitRewound(); aborted.Load() {
		return errPredecessorFailed
	}
	for i := range parts {
		if err := w.admit(&parts[i], uint32(len(parts))); err != nil {
			return err
		}
	}
	batchBytes := w.settings.FlushBytes
	if n := len(w.queue); n > 0 && w.queue[n-1].claim == "" && w.queue[n-1].builder.Size()+size > batchBytes {
		w.cut = true
	}
	for i := range parts {
		part := events.Part{Index: uint32(i), Count: uint32(len(parts))}
		c := completion{}
		if part.Last() {
			c = completion{done: done, safe: parts[i].Safe}
		}
		if len(parts) == 1 {
			part = events.Part{}
		}
		w.placeChange(&parts[i], part, parts[i].size(), c)
	}
	if len(parts) > 1 {
		w.cut = batchOverhead+size > batchBytes
	}
	return nil
}
