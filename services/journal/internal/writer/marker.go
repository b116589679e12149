package writer

import (
	"errors"
	"time"

	"tidemark/events"
	"tidemark/internal/stream/bus"
)

// flushMarkerDelay is how long a flush marker waits for another entry to share a message with.
const flushMarkerDelay = 50 * time.Millisecond

// flushMarker tracks the entry that records a client's flush in the journal. The entry is only informational: the flush
// itself completes when the log is safe.
type flushMarker struct {
	changed bool      // a change was placed since the last marker
	wanted  bool      // a marker is due before the next entry
	since   time.Time // when it became due, or the log last refused the deferred entries
	timed   bool      // Run has a timer set
	flushed bool      // a client has flushed since the writer was created
}

// RecordFlush records that a client has flushed. Flushes without a change between them share one marker. It returns an
// error if the writer no longer accepts changes, because another node may be writing by now.
func (w *Writer) RecordFlush() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	m := &w.marker
	m.flushed = true
	if n := len(w.queue); n > 0 {
		w.queue[n-1].forced = true
	}
	if m.changed && w.failure == nil {
		m.changed = false
		if !m.wanted {
			m.wanted, m.since = true, w.now()
		}
	}
	if len(w.queue) > 0 || m.wanted && !m.timed {
		w.wake()
	}
	return w.failure
}

// LogLater logs an entry without waiting, before all entries that are placed from now on. If the log is full, the entry
// is retried, still before any other.
func (w *Writer) LogLater(e events.Entry) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.deferred = append(w.deferred, e)
	w.wake()
}

// prepareTag ensures that the next entries fit into one tag, and places the deferred entries and the flush marker
// before them. The caller holds w.mu.
func (w *Writer) prepareTag(entries uint32) error {
	before := uint32(len(w.deferred))
	if w.marker.wanted {
		before++
	}
	if uint64(w.next)-1+uint64(entries+before) > uint64(w.maxEntry) {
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

// placeOverdue places the flush marker and the deferred entries once they have waited for flushMarkerDelay. It returns
// the time until then, or a negative duration if there is nothing to wait for. The caller holds w.mu.
func (w *Writer) placeOverdue() time.Duration {
	if !w.marker.wanted && len(w.deferred) == 0 || w.paused > 0 || w.failure != nil {
		return -1
	}
	if left := flushMarkerDelay - w.now().Sub(w.marker.since); left > 0 {
		return left
	}
	if w.prepareTag(0) != nil {
		w.marker.wanted = false // the next change gets the same error
	}
	return -1
}

// queueClaim queues the claim of the next tag that is also higher than above, after all placed entries. The caller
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
	w.tag, w.next, w.cut = tag, 1, true
	w.wake()
	return nil
}

// ClaimNext claims the next tag that is also higher than above, after all placed entries. It returns when the claim is
// safe.
func (w *Writer) ClaimNext(reason events.TagReason, above events.Tag) error {
	done := make(chan error, 1)
	w.mu.Lock()
	w.awaitRewound()
	err := w.failure
	if err == nil {
		err = w.queueClaim(reason, above, completion{done: func(err error) { done <- err }, safe: true})
	}
	w.mu.Unlock()
	if err != nil {
		return err
	}
	return <-done
}
