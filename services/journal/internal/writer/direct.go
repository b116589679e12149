package writer

// Direct publishing. A client that waits for each write would spend most of its time on goroutine wake-ups. So while
// the writer is idle, the submitter itself publishes a change that the front log can acknowledge at once.

// publisher identifies the goroutine that has taken a batch from the queue and not yet logged it.
type publisher uint8

const (
	publisherNone publisher = iota
	publisherRun            // [Writer.Run]
	publisherSubmitter
)

// mayGoDirect reports whether to try direct publishing for the next change. The caller holds w.mu.
func (w *Writer) mayGoDirect(size int) bool {
	idle := w.publisher == publisherNone && len(w.queue) == 0 && w.end.fullSince.IsZero()
	return idle && !w.settings.delaysBatches(w.marker.flushed) && w.usesFront() && w.front.AnswersAtOnce(batchOverhead+size)
}

// endDirect hands publishing back to Run. The caller holds w.mu.
func (w *Writer) endDirect() {
	w.publisher = publisherNone
	w.changed.Broadcast()
	if len(w.queue) > 0 || w.marker.wanted || len(w.deferred) > 0 {
		w.wake()
	}
}

// publishDirect is a publish that never blocks. If the front log does not take the batch at once, it goes back to the
// head of the queue for Run.
func (w *Writer) publishDirect(b *openBatch) {
	last := w.applier.LastSequence()
	answered := w.seal(b) == nil && w.front.Answer(w.subject, b.sealed.buffer, last, b.builder.Count())
	if answered {
		w.handToApplier(b.sealed, last+1)
	}
	w.mu.Lock()
	if !answered {
		w.cut = w.cut || len(w.queue) == 0
		w.queue, b.forced = append([]*openBatch{b}, w.queue...), true
	}
	w.endDirect()
	w.mu.Unlock()
	if answered {
		w.complete(b)
		w.front.ExpectFlush()
	}
}
