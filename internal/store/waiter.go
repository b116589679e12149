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

// Done is closed when the object has reached the version and the waiter's action has run.
func (w *Waiter) Done() <-chan struct{} { return w.done }

// Err returns the error of the waiter's action. Call it after Done is closed.
func (w *Waiter) Err() error { return w.err }

// Stop cancels the waiter.
func (w *Waiter) Stop() { w.waiters.drop(w) }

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

// add arranges for act to be called when an object has a version, immediately if it has it now. It fails with
// [ErrNotFound] for an unknown image.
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

// runAt is add for a caller that waits until act has run, or ctx ends. act is not running when it returns.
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

// awaitApplied waits until the store has applied a position, or ctx ends. Unlike a waiter, it does not make the applier
// write entry by entry.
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

// fire runs the waiter's action. The stripe is held.
func (w *Waiter) fire(img *Image) {
	w.err = w.act(img.active)
	close(w.done)
}

// objectChanged fires the waiters for an object's new version. Its stripe is held for writing.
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

// structureChanged rechecks all waiters after an entry other than a data change. applying is held, and no stripe.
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

// messageApplied serves the waiters for positions after a message was applied. applying is held.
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
