package writer

import (
	"errors"
	"time"

	"tidemark/events"
	"tidemark/internal/stream/bus"
)

// LoggedEntry is the position of an entry, and the time of its message.
type LoggedEntry struct {
	Position events.Position
	At       events.Instant
}

// LogSafe appends an entry that is not a change of data, and returns when the entry is safe, which means that it
// survives a power loss. It ignores a pause, because the caller may have paused the writer itself.
func (w *Writer) LogSafe(e events.Entry) (LoggedEntry, error) {
	var logged LoggedEntry
	done := make(chan error, 1)
	w.mu.Lock()
	err := w.prepareEntries(1)
	if err == nil {
		w.placeAt(e, &logged, completion{done: func(err error) { done <- err }, durable: true})
	}
	w.mu.Unlock()
	if err != nil {
		return LoggedEntry{}, err
	}
	err = <-done
	return logged, err
}

// LogPair appends an operation's start and finish with no entry between them, and returns when both would survive a
// power loss. finishOf builds the finish from the position of the start. After an error, the start's position is zero
// unless the start was logged.
func (w *Writer) LogPair(
	start events.Entry, finishOf func(started events.Position) events.Entry,
) (started, finished LoggedEntry, err error) {
	done := make(chan error, 1)
	startDone := make(chan error, 1)
	w.mu.Lock()
	err = w.prepareEntries(2)
	if err == nil {
		w.placeAt(start, &started, completion{done: func(err error) { startDone <- err }})
		w.placeAt(finishOf(started.Position), &finished, completion{done: func(err error) { done <- err }, durable: true})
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

// placeAt gives the next position to an entry that is not a change of data, and queues the entry for the journal. It
// sets logged.Position at once. logged.At is set when the entry is logged, before the callback in c runs. placeAt
// reserves no memory in the applier, because there is only one such entry at a time, and it must not wait for memory
// after clients' changes. The caller holds w.mu.
func (w *Writer) placeAt(e events.Entry, logged *LoggedEntry, c completion) {
	logged.Position = events.At(w.tag, w.next)
	size := entryOverhead + len(events.EncodeEntry(e))
	b := w.place(e, size, c)
	b.reserved -= size
	b.published = &logged.At
}

// flushMarker tracks the entry that records a client's flush in the journal. The entry is only informational: the flush
// does not wait for it; see [Writer.WhenFlushed]. It is logged with the next entry, because a message of its own would
// cost every copy another sync.
type flushMarker struct {
	changed bool      // a change was placed since the last marker
	wanted  bool      // a marker is due before the next entry
	since   time.Time // when it became due
	flushed bool      // a client has flushed since the writer was created
}

// RecordFlush records that a client has flushed, and makes the queued entries leave without delay. If data has changed
// since the last flush, a marker, an entry that only notes the flush, will be logged before the next entry. RecordFlush
// returns an error if the writer no longer accepts changes, because another node may be writing by now.
func (w *Writer) RecordFlush() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	m := &w.marker
	m.flushed = true
	// The next batch normally waits for as many changes as the client is expected to have in flight. A flush makes that
	// estimate unreliable, so the wait is cancelled.
	w.gather.cancel()
	if n := len(w.queue); n > 0 {
		w.queue[n-1].forced = true
		w.wake()
	}
	if m.changed && w.failure == nil {
		m.changed = false
		m.wanted = true
		m.since = w.now()
	}
	return w.failure
}

// recentFlush bounds the age of a marker that is logged by itself. Another site may have been promoted since an older
// flush, and the marker alone would then make the histories diverge.
const recentFlush = time.Second

// LogMarker queues the pending flush marker, an entry that only notes a client's flush. A marker normally waits for the
// next entry, but after a session has closed, none may come. The marker of a flush older than recentFlush is not
// queued, because another site may have been promoted since, and the entry would make the histories diverge.
func (w *Writer) LogMarker() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.marker.wanted && w.now().Sub(w.marker.since) < recentFlush {
		w.marker.wanted = false
		w.deferred = append(w.deferred, events.Entry{Event: events.Flushed{}})
		w.wake()
	}
}

// LogLater queues an entry, without waiting, ahead of all entries that are placed from now on. If the log is full, the
// entry is retried, still before any other.
func (w *Writer) LogLater(e events.Entry) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.deferred = append(w.deferred, e)
	w.wake()
}

// prepareTag makes room for the given number of entries in one tag, and queues the claim of the next tag if the current
// one has too few entry numbers left. It then queues the entries that must come first: those from [Writer.LogLater],
// and the entry that notes a client's last flush. The caller holds w.mu.
func (w *Writer) prepareTag(entries uint32) error {
	extra := uint32(len(w.deferred))
	if w.marker.wanted {
		extra++
	}
	lastEntry := uint64(w.next) - 1 + uint64(entries+extra)
	if lastEntry > uint64(w.maxEntry) {
		if err := w.queueClaim(events.TagFull, 0, completion{}); err != nil {
			return err
		}
	}

	for _, e := range w.deferred {
		w.place(e, 0, completion{done: func(err error) {
			if errors.Is(err, bus.ErrFull) {
				w.LogLater(e)
			}
		}})
	}
	w.deferred = nil
	if w.marker.wanted {
		w.marker.wanted = false
		w.place(events.Entry{Event: events.Flushed{}}, 0, completion{})
	}
	return nil
}

// deferredRetryDelay is how long the deferred entries wait after the log has refused a message.
const deferredRetryDelay = 50 * time.Millisecond

// placeOverdue queues the entries from [Writer.LogLater] for the journal, when no other entry has come to take them
// along. If they must still wait after a refusal by a full journal, it returns the remaining time. Otherwise it returns
// a negative duration, which means that no timer is needed. The caller holds w.mu.
func (w *Writer) placeOverdue() time.Duration {
	if len(w.deferred) == 0 || w.paused > 0 || w.failure != nil {
		return -1
	}
	if left := w.deferredUntil.Sub(w.now()); left > 0 {
		return left
	}
	// prepareTag queues the deferred entries. Its error can be ignored, because the next change gets the same error.
	_ = w.prepareTag(0)
	return -1
}

// queueClaim queues a claim after all entries that already have a position. It claims this site's next tag that is
// higher than both the current tag and the parameter above, and later entries get positions in that tag. The caller
// holds w.mu.
func (w *Writer) queueClaim(reason events.TagReason, above events.Tag, c completion) error {
	tag, err := max(w.tag, above).Next(w.tag.Site())
	if err != nil {
		return err
	}
	claim := &openBatch{tag: tag, claim: reason, forced: true}
	if c.done != nil {
		claim.completions = append(claim.completions, c)
	}
	w.queue = append(w.queue, claim)
	w.tag = tag
	w.next = 1
	w.cut = true
	w.wake()
	return nil
}

// ClaimNext logs a claim after all entries that already have a position. The claimed tag is higher than both the
// current tag and the parameter above. ClaimNext returns when the claim would survive a power loss.
func (w *Writer) ClaimNext(reason events.TagReason, above events.Tag) error {
	done := make(chan error, 1)
	w.mu.Lock()
	w.awaitRewound()
	err := w.failure
	if err == nil {
		err = w.queueClaim(reason, above, completion{done: func(err error) { done <- err }, durable: true})
	}
	w.mu.Unlock()
	if err != nil {
		return err
	}
	return <-done
}
