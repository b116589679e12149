package journal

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

// unplaced is the version, for the order of a replay, of a request that never had a position.
const unplaced = events.Position(math.MaxUint64)

// replayOrder merges the replays of several clients by the positions that their requests had.
type replayOrder struct {
	awaited map[events.ClientID]bool // who may have requests, and is not there
	// heads has those who replay: the version of each one's next request, or zero while that has not come.
	heads  map[events.ClientID]events.Position
	passed events.Position
}

// due reports whether a client's next request is the first of all that can still come.
func (o *replayOrder) due(id events.ClientID) bool {
	mine, replays := o.heads[id]
	for _, head := range o.heads {
		if head < mine {
			return false
		}
	}
	return replays && len(o.awaited) == 0
}

// offer notes a client's next request. One whose position was passed has its client wait for the end.
func (o *replayOrder) offer(id events.ClientID, version events.Position) {
	if _, replays := o.heads[id]; replays && version >= o.passed {
		o.heads[id] = version
	} else {
		delete(o.heads, id)
	}
}

// pass notes that a client's request has had its turn. No other has one before its next is known.
func (o *replayOrder) pass(id events.ClientID) {
	if o.heads[id] != unplaced {
		o.passed = o.heads[id]
	}
	o.heads[id] = 0
}

// window is the time in which a directory serves nothing but the replays of its clients. A life has one at most.
type window struct {
	isOpen       atomic.Bool
	opened, over chan struct{}
	changed      wait.Signal

	mu       sync.Mutex
	order    replayOrder
	after    events.Position // where the journal ended
	soft     time.Time       // until when those are waited for who are away
	hard     time.Time       // when it ends, whoever still replays
	restored map[events.Position]struct{}
}

func newWindow() *window {
	return &window{
		opened: make(chan struct{}), over: make(chan struct{}), restored: map[events.Position]struct{}{},
		order: replayOrder{awaited: map[events.ClientID]bool{}, heads: map[events.ClientID]events.Position{}},
	}
}

func (w *window) change(f func(o *replayOrder)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f(&w.order)
	w.changed.Notify()
}

// open begins to wait for clients, unless there was a window already.
func (w *window) open(after events.Position, length time.Duration, awaited []events.ClientID) {
	w.change(func(o *replayOrder) {
		if wait.Fired(w.opened) {
			return
		}
		for _, id := range awaited {
			o.awaited[id] = true
		}
		w.after, w.soft, w.hard = after, time.Now().Add(length), time.Now().Add(3*length)
		w.isOpen.Store(true)
		close(w.opened)
	})
}

// join notes that a client has a pipe, and may replay.
func (w *window) join(id events.ClientID) {
	w.change(func(o *replayOrder) {
		delete(o.awaited, id)
		o.heads[id] = 0
	})
}

// leave notes that a client's pipe has ended. It is waited for again if it was not through.
func (w *window) leave(id events.ClientID) {
	w.change(func(o *replayOrder) {
		if _, replays := o.heads[id]; replays && time.Now().Before(w.soft) {
			o.awaited[id] = true
		}
		delete(o.heads, id)
	})
}

// excuse notes that nothing more is to be expected of a client.
func (w *window) excuse(id events.ClientID) {
	w.change(func(o *replayOrder) {
		delete(o.awaited, id)
		delete(o.heads, id)
	})
}

// turn returns when a client may replay a request of a version; zero for one that has none.
func (w *window) turn(ctx context.Context, id events.ClientID, version events.Position) error {
	if !w.isOpen.Load() {
		return nil
	}
	w.change(func(o *replayOrder) { o.offer(id, cmp.Or(version, unplaced)) })
	for {
		rung := w.changed.Watch()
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
		case <-rung:
		case <-w.over:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// await returns when others are served.
func (w *window) await(ctx context.Context) error {
	if !w.isOpen.Load() {
		return nil
	}
	select {
	case <-w.over:
		return nil
	case <-ctx.Done():
		return fault.New(fault.NotReady, "it waits for clients that may have what its journal lacks; `tidemark status` says for whom: %w", ctx.Err())
	}
}

// elapse returns when every client has replayed or was waited for long enough, or ctx ends.
func (w *window) elapse(ctx context.Context) {
	soft, hard := time.After(time.Until(w.soft)), time.After(time.Until(w.hard))
	for {
		rung := w.changed.Watch()
		if len(w.waitingFor()) == 0 {
			return
		}
		select {
		case <-rung:
		case <-soft:
			w.change(func(o *replayOrder) { clear(o.awaited) })
		case <-hard:
			return
		case <-ctx.Done():
			return
		}
	}
}

func (w *window) close() {
	w.isOpen.Store(false)
	close(w.over)
}

func (w *window) waitingFor() []events.ClientID {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.isOpen.Load() {
		return nil
	}
	return slices.AppendSeq(slices.Collect(maps.Keys(w.order.awaited)), maps.Keys(w.order.heads))
}

// restore notes that a version which was lost is in the journal again.
func (w *window) restore(version events.Position) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.restored[version] = struct{}{}
}

func (w *window) hasRestored(version events.Position) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, restored := w.restored[version]
	return restored
}
