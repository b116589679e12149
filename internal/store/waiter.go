package store

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"tidemark/events"
	"tidemark/internal/base/wait"
)

// Waiters holds the callers that wait for an object to have an exact version, or for the store to be at an exact
// position. Apply serves them at that point, before the next change. Without waiters this costs it one atomic load.
type Waiters struct {
	core       *core
	progress   *progress
	catalogue  *catalogue
	operations *operations

	waiting  atomic.Int64
	advanced atomic.Pointer[chan struct{}] // closed after the next message; nil unless awaitApplied waits

	// mu protects the fields below. It is taken last.
	mu       sync.Mutex
	objects  map[objectRef][]*Waiter
	outlines []*OutlineWaiter
}

type objectRef struct {
	image events.ImageID
	index uint64
}

// Waiter waits for an object of an image to have an exact version.
type Waiter struct {
	waiters *Waiters
	object  objectRef
	version events.Position
	act     func(l *layer) error // called once; the object's stripe is held for writing

	// Since is the applied position when the waiter was registered. The waiter misses no version that the object gets
	// after it.
	Since events.Position

	done chan struct{} // closed after act
	err  error         // of act
}

// drop removes a waiter, and reports whether it was still waiting.
func (ws *Waiters) drop(w *Waiter) bool {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	i := slices.Index(ws.objects[w.object], w)
	if i < 0 {
		return false
	}
	ws.waiting.Add(-1)
	ws.objects[w.object] = slices.Delete(ws.objects[w.object], i, i+1)
	if len(ws.objects[w.object]) == 0 {
		delete(ws.objects, w.object)
	}
	return true
}

// add registers a waiter that calls act when an object of an image has exactly the given version. If the object has
// that version now, act is called at once. act gets the layer that the image writes to, and runs while the object is
// locked. add fails with [ErrNotFound] for an unknown image.
func (ws *Waiters) add(image events.ImageID, index uint64, version events.Position, act func(l *layer) error) (*Waiter, error) {
	ws.core.applying.Lock()
	defer ws.core.applying.Unlock()
	if err := ws.core.usable(); err != nil {
		return nil, err
	}
	img, _, err := ws.catalogue.view(View{Image: image})
	if err != nil {
		return nil, err
	}

	since := ws.progress.currentApplied().Position
	w := &Waiter{waiters: ws, object: objectRef{image, index}, version: version, act: act, done: make(chan struct{}), Since: since}
	s := img.stripe(index)
	s.mu.Lock()
	defer s.mu.Unlock()
	if img.versionOf(index) == version {
		w.fire(img)
		return w, nil
	}

	ws.mu.Lock()
	defer ws.mu.Unlock()
	if ws.objects == nil {
		ws.objects = make(map[objectRef][]*Waiter)
	}
	ws.objects[w.object] = append(ws.objects[w.object], w)
	ws.waiting.Add(1)
	return w, nil
}

// ErrChanged is returned by [Integrity.Overrule] if the object is past the offer's version.
var ErrChanged = errors.New("the object has changed since it was compared")

// runAt waits until an object has exactly the given version, calls act while the object is locked, and returns act's
// error. It returns [ErrChanged] if the store is already at or past that version and the object has another one. It
// returns ctx's error if ctx ends first. act is never still running when runAt returns.
func (ws *Waiters) runAt(ctx context.Context, of objectRef, version events.Position, act func(l *layer) error) error {
	w, err := ws.add(of.image, of.index, version, act)
	if err != nil {
		return err
	}
	// If the store is already at or past the version, the object has had it by now or never will, so there is no wait.
	why := ErrChanged
	if w.Since < version && !wait.Receive(ctx, w.done) {
		why = ctx.Err()
	}
	if stillWaiting := ws.drop(w); stillWaiting {
		return why
	}
	<-w.done
	return w.err
}

// awaitApplied waits until the store has applied the position p, or until ctx ends. It does not register a [Waiter],
// because while one exists, entries are written one at a time, which is slower.
func (ws *Waiters) awaitApplied(ctx context.Context, p events.Position) {
	for ctx.Err() == nil {
		fresh := make(chan struct{})
		ws.advanced.CompareAndSwap(nil, &fresh)
		// Take the channel before the check, so that no message is missed. It is nil if one was applied just now.
		advanced := ws.advanced.Load()
		if ws.progress.currentApplied().Position >= p {
			return
		}
		if advanced != nil {
			wait.Receive(ctx, *advanced)
		}
	}
}

// fire runs the waiter's action. The caller holds the object's lock.
func (w *Waiter) fire(img *Image) {
	w.err = w.act(img.active)
	close(w.done)
}

// objectChanged runs and removes the waiters that wait for exactly the version that an object has now. The caller holds
// the object's lock for writing.
func (ws *Waiters) objectChanged(img *Image, index uint64) {
	if ws.waiting.Load() == 0 {
		return
	}
	ws.mu.Lock()
	waiting := slices.Clone(ws.objects[objectRef{img.id, index}])
	ws.mu.Unlock()
	if len(waiting) == 0 {
		return
	}
	version := img.versionOf(index)
	for _, w := range waiting {
		if w.version == version && ws.drop(w) {
			w.fire(img)
		}
	}
}

// structureChanged checks for every waiter whether its object now has the awaited version. It is called after an entry
// that is not a change of data, because an operation such as a rollback can change the version of any object. The
// caller holds core.applying, but no object's lock.
func (ws *Waiters) structureChanged() {
	if ws.waiting.Load() == 0 {
		return
	}
	ws.mu.Lock()
	objects := slices.Collect(maps.Keys(ws.objects))
	ws.mu.Unlock()
	for _, of := range objects {
		img, _, err := ws.catalogue.view(View{Image: of.image})
		if err != nil {
			continue // the image was removed, so the waiter never fires
		}
		s := img.stripe(of.index)
		s.mu.Lock()
		ws.objectChanged(img, of.index)
		s.mu.Unlock()
	}
}

// OutlineWaiter waits for the store's outline at an exact position.
type OutlineWaiter struct {
	at      events.Position
	done    chan struct{}
	Outline Outline // once Done is closed
}

// Done is closed when the position is reached.
func (w *OutlineWaiter) Done() <-chan struct{} { return w.done }

// OutlineAt returns a waiter for the store's outline at a position, which must end a message. passed is true if the
// store is already past it. The waiter then never completes.
func (ws *Waiters) OutlineAt(at events.Position) (w *OutlineWaiter, passed bool) {
	ws.core.applying.Lock()
	defer ws.core.applying.Unlock()
	w = &OutlineWaiter{at: at, done: make(chan struct{})}
	now := ws.progress.currentApplied().Position
	switch {
	case now > at:
		return w, true
	case now == at:
		w.Outline = ws.catalogue.outline(ws.operations.unfinished)
		close(w.done)
		return w, false
	}
	ws.mu.Lock()
	defer ws.mu.Unlock()
	ws.outlines = append(ws.outlines, w)
	ws.waiting.Add(1)
	return w, false
}

// messageApplied is called after the message that ends at the position at was applied. It wakes the callers of
// awaitApplied. A waiter for the outline (the directory's state other than data) at exactly this position gets it, and
// those for earlier positions are dropped. The caller holds core.applying.
func (ws *Waiters) messageApplied(at events.Position) {
	if ws.advanced.Load() != nil {
		close(*ws.advanced.Swap(nil))
	}
	if ws.waiting.Load() == 0 {
		return
	}
	ws.mu.Lock()
	defer ws.mu.Unlock()
	left := ws.outlines[:0]
	for _, w := range ws.outlines {
		switch {
		case w.at > at:
			left = append(left, w)
			continue
		case w.at == at:
			w.Outline = ws.catalogue.outline(ws.operations.unfinished)
			close(w.done)
		}
		ws.waiting.Add(-1) // it was reached, or never will be
	}
	clear(ws.outlines[len(left):])
	ws.outlines = left
}
