package writer

import "time"

// Gathering. Most of the cost of a small message in a replicated log is fixed: a sync at each server, and the round
// trips between them. A client that keeps a number of requests in flight sends a new one for each answer. If the next
// message left at once, it would miss these, and the client's requests would travel in two halves forever. So after an
// append the next batch waits until it has as many changes as were outstanding, but no longer than that append took.
//
// A client with one request in flight never waits, nor does a batch that a caller needs to be safe. If the expected
// changes do not come, the writer stops gathering for more and more messages.
const (
	// gatherDelayMax bounds the wait, because an append may have been slow for a reason that has passed.
	gatherDelayMax = 4 * time.Millisecond
	// gatherBytesMax is the size from which a batch does not wait, because its cost is mostly per byte.
	gatherBytesMax = 256 << 10
	// gatherSkipsMax bounds the messages that leave at once after a wait in vain.
	gatherSkipsMax = 127
)

// gatherer decides how long the next batch waits for more changes. The zero value does not wait.
type gatherer struct {
	expected int       // changes; zero if the next batch does not wait
	until    time.Time // when it stops waiting for them
	waited   bool      // delay has held the batch back
	// skips is how many further batches leave at once, and penalty how many will after the next wait in vain.
	skips, penalty int
}

// appended decides, after an append to a replicated journal, how long the next batch waits for more changes. Clients
// often send a new change for each answer, and one large message is cheaper than two small ones. The batch therefore
// waits until it has as many changes as were outstanding: those that the append has logged, and those that were queued
// meanwhile. It waits at most as long as the append took. After waits in vain, a number of batches (g.skips) do not
// wait at all.
func (g *gatherer) appended(outstanding int, took time.Duration, now time.Time) {
	g.cancel()
	if g.skips > 0 {
		g.skips--
		return
	}
	g.expected = outstanding
	g.until = now.Add(min(took, gatherDelayMax))
}

// cancel lets the next batch leave at once.
func (g *gatherer) cancel() {
	g.expected = 0
	g.waited = false
}

// wants reports whether a batch of this size is worth delaying.
func (g *gatherer) wants(changes, bytes int) bool {
	return changes < g.expected && bytes < gatherBytesMax
}

// delay returns how much longer a batch with the given number of changes and bytes should wait for more changes. Zero
// means that the caller publishes the batch now. Each wait in vain about doubles the number of later batches that skip
// waiting (g.penalty), and each wait that fills the batch lowers that number by one.
func (g *gatherer) delay(changes, bytes int, now time.Time) time.Duration {
	wants := g.wants(changes, bytes)
	switch {
	case wants && now.Before(g.until):
		g.waited = true
		return g.until.Sub(now)
	case wants && g.waited: // the wait was in vain
		g.skips = g.penalty
		g.penalty = min(2*g.penalty+1, gatherSkipsMax)
	case g.waited: // the wait has filled the batch
		g.penalty = max(g.penalty-1, 0)
	}
	g.cancel()
	return 0
}

// expectAnswered makes the next batch wait briefly for the new changes that clients will send when the logged batch b
// is answered, so that those changes share one message. began is when the append of b started. It must be called before
// the changes of b are answered.
func (w *Writer) expectAnswered(b *openBatch, began time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	outstanding, now := len(b.completions), w.now()
	for _, queued := range w.queue {
		outstanding += len(queued.completions)
	}
	w.gather.appended(outstanding, now.Sub(began), now)
}

// gatherDelay returns how much longer the only queued batch waits for more changes. The caller holds w.mu.
func (w *Writer) gatherDelay(b *openBatch) time.Duration {
	if w.gather.expected == 0 {
		return 0
	}
	return w.gather.delay(len(b.completions), b.builder.Size(), w.now())
}

// stillGathering reports whether the batch b, which has just received an entry, is still waiting for more changes.
// [Writer.Run] then has a timer set and need not be woken, which would cost more than the change itself. The caller
// holds w.mu.
func (w *Writer) stillGathering(b *openBatch) bool {
	if !w.gather.waited || len(w.queue) != 1 || b.forced {
		return false
	}
	return w.gather.wants(len(b.completions), b.builder.Size())
}
