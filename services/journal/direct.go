package journal

// A client that waits for each write would spend most of its time on the waking of goroutines. So while the writer has
// nothing else to do, a change that the front log answers is published by who submits it.

// turn says who has a batch between queue and log.
type turn uint8

const (
	nobody turn = iota
	runner      // [writer.run]
	submitter
)

// mayGoDirect reports whether a change that is about to be placed is worth trying. It is called under the lock.
func (w *writer) mayGoDirect(size int) bool {
	idle := w.turn == nobody && len(w.queue) == 0 && w.end.refusing.IsZero()
	return idle && !w.settings.lingers(w.marker.flushed) && w.usesFront() && w.front.AnswersAtOnce(batchOverhead+size)
}

// endDirect gives the turn back to run. It is called under the lock.
func (w *writer) endDirect() {
	w.turn = nobody
	w.changed.Broadcast()
	if len(w.queue) > 0 || w.marker.wanted || len(w.owed) > 0 {
		w.wake()
	}
}

// publishDirect is publish that waits for nothing. What the front log does not take at once is left to run.
func (w *writer) publishDirect(b *openBatch) {
	last := w.tail.LastSequence()
	answered := w.seal(b) == nil && w.front.Answer(w.subject, b.sealed.buffer, last, b.builder.Count())
	if answered {
		w.stored(b.sealed, last+1)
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
