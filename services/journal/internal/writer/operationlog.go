package writer

import "tidemark/events"

// LoggedEntry is the position of an entry, and the time of its message.
type LoggedEntry struct {
	Position events.Position
	At       events.Instant
}

// LogSafe logs an entry that is not a change of data, and returns when it is safe. It ignores a pause, because the
// caller may have paused the writer itself.
func (w *Writer) LogSafe(e events.Entry) (LoggedEntry, error) {
	var logged LoggedEntry
	done := make(chan error, 1)
	w.mu.Lock()
	err := w.prepareEntries(1)
	if err == nil {
		w.placeAt(e, &logged, completion{done: func(err error) { done <- err }, safe: true})
	}
	w.mu.Unlock()
	if err != nil {
		return LoggedEntry{}, err
	}
	err = <-done
	return logged, err
}

// LogPair logs a start and its finish with no entry between them, and returns when both are safe. After an error, the
// start's position is zero unless the start was logged.
func (w *Writer) LogPair(start events.Entry, finishOf func(started events.Position) events.Entry) (started, finished LoggedEntry, err error) {
	done, startDone := make(chan error, 1), make(chan error, 1)
	w.mu.Lock()
	err = w.prepareEntries(2)
	if err == nil {
		w.placeAt(start, &started, completion{done: func(err error) { startDone <- err }})
		w.placeAt(finishOf(started.Position), &finished, completion{done: func(err error) { done <- err }, safe: true})
	}
	w.mu.Unlock()
	if err != nil {
		return LoggedEntry{}, LoggedEntry{}, err
	}
	err = <-done
	if <-startDone != nil {
		started.Position = 0
	}
	return started, finished, err
}

// prepareEntries ensures that entries other than changes of data can be placed. The caller holds w.mu.
func (w *Writer) prepareEntries(entries uint32) error {
	w.awaitRewound()
	if w.failure != nil {
		return w.failure
	}
	return w.prepareTag(entries)
}

// placeAt places an entry and fills in logged: the position at once, and the time before c completes. It reserves no
// memory in the applier, because there is only one such entry at a time, and it must not queue after clients' changes.
// The caller holds w.mu.
func (w *Writer) placeAt(e events.Entry, logged *LoggedEntry, c completion) {
	logged.Position = events.At(w.tag, w.next)
	size := entryOverhead + len(events.EncodeEntry(e))
	b := w.place(e, size, c)
	b.reserved -= size
	b.published = &logged.At
}
