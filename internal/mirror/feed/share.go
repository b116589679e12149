package feed

import (
	"context"
	"slices"

	"tidemark/internal/base/wait"
	"tidemark/internal/mirror/bandwidth"
)

// How a [Window] is shared:
//
//   - Requests are small, and a caller waits for each. They wait only for each other.
//   - Feeds get what requests and syncs have not reserved, and at least half. They reserve nothing, because the source
//     decides when to send.
//   - Syncs get what the feeds do not use. While the feeds want more than they get, syncs are paid by the byte, so that
//     they get their share whatever the sizes of their objects.

// reservations are the bytes in flight of one kind, and the callers that wait for more.
type reservations struct {
	bytes   int64
	waiters []chan struct{} // in order; the first is signalled when there may be capacity
}

// feedLoad is what the feeds use of a window.
type feedLoad struct {
	received int64 // since the last sample
	inFlight int64 // on average, during the last sample
	// waited is set if a frame has waited for the window since the last sample, and waitedBefore if one did during it.
	waited, waitedBefore bool
	// credit is how many bytes syncs may still take for what the feeds have received. It is negative if they took more.
	credit int64
}

// sample ends the measuring period that s describes, and begins the next. It estimates how many bytes the feeds had in
// flight during the period, as their rate times the round trip.
func (l *feedLoad) sample(s Sample) {
	feeds := Sample{Bytes: l.received, Over: s.Over}
	inFlight := int64(feeds.rate() * s.Trip.Seconds())
	*l = feedLoad{inFlight: inFlight, waitedBefore: l.waited, credit: l.credit}
}

// recordFrame records that a frame of feed data has arrived, with the given size. waited says that the window delayed
// the frame at its source, and more that some feed still has data waiting. Feeds and syncs share the window, so the
// frame also earns the syncs a credit of bytes, in proportion to their guaranteed share.
func (w *Window) recordFrame(bytes int, waited, more bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if waited {
		w.feeds.waited = true
		w.markFull()
	}
	if !more { // the feeds have caught up, so syncs may go ahead now, and not only after two more measurements
		w.feeds.waited = false
		w.feeds.waitedBefore = false
	}
	w.feeds.received += int64(bytes)
	earned := float64(bytes) * bandwidth.SyncShare / (1 - bandwidth.SyncShare) // the syncs' share for what the feeds got
	w.addCredit(int64(earned))
	w.wake()
}

// addCredit adds bytes, which may be negative, to the credit of the syncs: how many bytes they may receive before they
// have had their share of the link next to the feeds. The credit is bounded in both directions by that share of one
// window, so neither syncs nor feeds can save up for longer than a round trip. The caller holds w.mu.
func (w *Window) addCredit(bytes int64) {
	most := int64(float64(w.limit) * bandwidth.SyncShare)
	w.feeds.credit = min(max(w.feeds.credit+bytes, -most), most)
}

// Left returns how many bytes of feeds may be in flight. It is never less than windowMin/2.
func (w *Window) Left() int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return max(w.capacity()-w.requests.bytes-w.syncs.bytes, w.capacity()/2, windowMin/2)
}

// TakeRequest waits until a request of n bytes may be in flight, and reserves them until GiveRequest.
func (w *Window) TakeRequest(ctx context.Context, n int64) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	fits := func() bool { return w.requests.bytes == 0 || w.requests.bytes+n <= w.capacity() }
	err := w.awaitTurn(ctx, &w.requests, fits)
	if err == nil {
		w.requests.bytes += n
	}
	return err
}

// GiveRequest releases the bytes of a request.
func (w *Window) GiveRequest(n int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.requests.bytes -= n
	w.wake()
}

// Take waits until n more bytes of a sync may be in flight, and reserves them until Give.
func (w *Window) Take(ctx context.Context, n int64) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	err := w.awaitTurn(ctx, &w.syncs, func() bool { return w.syncFits(n) })
	if err == nil {
		w.reserveSync(n)
	}
	return err
}

// TryTake is Take without waiting. It returns false if there is no capacity now, or others wait for it.
func (w *Window) TryTake(n int64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.syncs.waiters) > 0 || !w.syncFits(n) {
		w.markFull()
		return false
	}
	w.reserveSync(n)
	return true
}

// Give releases the bytes that a sync has reserved with [Window.Take] or [Window.TryTake]. arrived is how many bytes
// have really arrived. Only those count against the syncs' share of the link.
func (w *Window) Give(reserved, arrived int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.syncs.bytes -= reserved
	w.addCredit(reserved - arrived)
	w.wake()
}

// syncFits reports whether a sync may have n more bytes in flight now, given what requests and feeds use of the window.
// If syncs have nothing in flight, any amount fits, even more than the window. The caller holds w.mu.
func (w *Window) syncFits(n int64) bool {
	free := w.capacity() - w.requests.bytes - w.syncs.bytes
	switch {
	case w.syncs.bytes == 0:
		return true
	case w.feeds.credit > 0: // the syncs have got less than their share
		return n <= free
	case w.feeds.waited || w.feeds.waitedBefore: // the feeds want more than they get
		return false
	}
	return n <= free-w.feeds.inFlight
}

func (w *Window) reserveSync(n int64) {
	w.syncs.bytes += n
	w.addCredit(-n)
}

// awaitTurn waits until the caller is first in the line r, and fits reports that the window has room for it. Requests
// and syncs each have their own line. Without the order, a caller that fetches one part after another would at once
// retake the room that it has just released, and starve the other callers. The caller holds w.mu, which is released
// during the wait.
func (w *Window) awaitTurn(ctx context.Context, r *reservations, fits func() bool) error {
	me := make(chan struct{}, 1)
	r.waiters = append(r.waiters, me)
	defer func() {
		r.waiters = slices.DeleteFunc(r.waiters, func(c chan struct{}) bool { return c == me })
		w.wake()
	}()
	for ctx.Err() == nil && (r.waiters[0] != me || !fits()) {
		w.markFull()
		w.mu.Unlock()
		wait.Receive(ctx, me)
		w.mu.Lock()
	}
	return ctx.Err()
}

// wake wakes the first waiter of each kind. The caller holds w.mu.
func (w *Window) wake() {
	for _, r := range [...]*reservations{&w.requests, &w.syncs} {
		if len(r.waiters) > 0 {
			wait.Wake(r.waiters[0])
		}
	}
}
