package attach

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
)

// unplaced is the version by which a request that never had a position is ordered in a replay.
const unplaced = events.Position(math.MaxUint64)

// replayOrder merges the replays of several clients by the original positions of their requests.
type replayOrder struct {
	awaited map[events.ClientID]bool // disconnected clients that may have requests to replay
	// heads has the version of each replaying client's next request, or zero until that arrives.
	heads  map[events.ClientID]events.Position
	passed events.Position
}

// due reports whether a client's next request is the earliest of all that can still arrive.
func (o *replayOrder) due(id events.ClientID) bool {
	mine, replays := o.heads[id]
	for _, head := range o.heads {
		if head < mine {
			return false
		}
	}
	return replays && len(o.awaited) == 0
}

// offer records a client's next request. If the replay has passed its version, the client waits until the window
// closes.
func (o *replayOrder) offer(id events.ClientID, version events.Position) {
	if _, replays := o.heads[id]; replays && version >= o.passed {
		o.heads[id] = version
	} else {
		delete(o.heads, id)
	}
}

// pass records that a client's request may proceed. No other request does until this client's next one is known.
func (o *replayOrder) pass(id events.ClientID) {
	if o.heads[id] != unplaced {
		o.passed = o.heads[id]
	}
	o.heads[id] = 0
}

// recoveryWindow is the period in which a directory serves only the replays of its clients. An opening has at most one.
type recoveryWindow struct {
	isOpen         atomic.Bool
	opened, closed chan struct{}
	changed        wait.Signal

	mu           sync.Mutex
	order        replayOrder
	after        events.Position // where the journal ended
	softDeadline time.Time       // until when absent clients are waited for
	hardDeadline time.Time       // when it closes, even if clients are still replaying
	restored     map[events.Position]struct{}
}

func newRecoveryWindow() *recoveryWindow {
	return &recoveryWindow{
		opened: make(chan struct{}), closed: make(chan struct{}), restored: map[events.Position]struct{}{},
		order: replayOrder{awaited: map[events.ClientID]bool{}, heads: map[events.ClientID]events.Position{}},
	}
}

func (w *recoveryWindow) change(f func(o *replayOrder)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f(&w.order)
	w.changed.Notify()
}

// open begins to wait for clients, unless the window was opened before.
func (w *recoveryWindow) open(after events.Position, length time.Duration, awaited []events.ClientID) {
	w.change(func(o *replayOrder) {
		if wait.Fired(w.opened) {
			return
		}
		for _, id := range awaited {
			o.awaited[id] = true
		}
		w.after, w.softDeadline, w.hardDeadline = after, time.Now().Add(length), time.Now().Add(3*length)
		w.isOpen.Store(true)
		close(w.opened)
	})
}

// join records that a client is connected, and may replay.
func (w *recoveryWindow) join(id events.ClientID) {
	w.change(func(o *replayOrder) {
		delete(o.awaited, id)
		o.heads[id] = 0
	})
}

// leave records that a client's connection has ended. It is waited for again if it had not finished its replay.
func (w *recoveryWindow) leave(id events.ClientID) {
	w.change(func(o *replayOrder) {
		if _, replays := o.heads[id]; replays && time.Now().Before(w.softDeadline) {
			o.awaited[id] = true
		}
		delete(o.heads, id)
	})
}

// finish records that no more replays are expected from a client.
func (w *recoveryWindow) finish(id events.ClientID) {
	w.change(func(o *replayOrder) {
		delete(o.awaited, id)
		delete(o.heads, id)
	})
}

// awaitOrder returns when a client may replay a request. version is zero for a request that never had one.
func (w *recoveryWindow) awaitOrder(ctx context.Context, id events.ClientID, version events.Position) error {
	if !w.isOpen.Load() {
		return nil
	}
	w.change(func(o *replayOrder) { o.offer(id, cmp.Or(version, unplaced)) })
	for {
		changed := w.changed.Watch()
		w.mu.Lock()
		due := w.order.due(id)
		if due {
			w.order.pass(id)
		}
		w.mu.Unlock()
		if due {
			return nil
		}
		select {
		case <-changed:
		case <-w.closed:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// await returns when the window is not open.
func (w *recoveryWindow) await(ctx context.Context) error {
	if !w.isOpen.Load() {
		return nil
	}
	select {
	case <-w.closed:
		return nil
	case <-ctx.Done():
		return fault.New(fault.NotReady, "it waits for clients that may have what its journal lacks; `tidemark status` lists them: %w", ctx.Err())
	}
}

// awaitReplays returns when every client has replayed or timed out, or when ctx ends.
func (w *recoveryWindow) awaitReplays(ctx context.Context) {
	soft, hard := time.After(time.Until(w.softDeadline)), time.After(time.Until(w.hardDeadline))
	for {
		changed := w.changed.Watch()
		if len(w.waitingFor()) == 0 {
			return
		}
		select {
		case <-changed:
		case <-soft:
			w.change(func(o *replayOrder) { clear(o.awaited) })
		case <-hard:
			return
		case <-ctx.Done():
			return
		}
	}
}

func (w *recoveryWindow) close() {
	w.isOpen.Store(false)
	close(w.closed)
}

func (w *recoveryWindow) waitingFor() []events.ClientID {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.isOpen.Load() {
		return nil
	}
	return slices.AppendSeq(slices.Collect(maps.Keys(w.order.awaited)), maps.Keys(w.order.heads))
}

// markRestored records that a lost version is in the journal again.
func (w *recoveryWindow) markRestored(version events.Position) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.restored[version] = struct{}{}
}

func (w *recoveryWindow) hasRestored(version events.Position) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, restored := w.restored[version]
	return restored
}
