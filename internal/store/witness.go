package store

import (
	"slices"
	"sync"
	"sync/atomic"

	"tidemark/events"
)

// Witnesses are those who wait for a moment of the replay: that in which an object has
// exactly a version, or the replica exactly a position. Apply calls them at that moment,
// before the next change. While there are none it looks at one number.
type Witnesses struct {
	core       *core
	progress   *progress
	catalogue  *catalogue
	operations *operations

	waiting atomic.Int64

	// mu protects what follows. It is taken last.
	mu       sync.Mutex
	objects  map[witnessed][]*Witness
	outlines []*OutlineWitness
}

type witnessed struct {
	image events.ImageID
	index uint64
}

// Witness waits for an object of an image to have exactly a version.
type Witness struct {
	among   *Witnesses
	of      witnessed
	version events.Position
	act     func(l *layer) error // called once; the object's stripe is held for writing

	// Since is a position at or behind which the object had not changed since the witness
	// was asked: it misses no version that the object gets later.
	Since events.Position

	done chan struct{} // closed after act
	err  error         // of act
}

// Done is closed when the moment has come and what was wanted of it is there.
func (w *Witness) Done() <-chan struct{} { return w.done }

// Err returns what went wrong at the moment. It is called once Done is closed.
func (w *Witness) Err() error { return w.err }

// Stop ends the waiting.
func (w *Witness) Stop() {
	ws := w.among
	ws.mu.Lock()
	defer ws.mu.Unlock()
	ws.drop(w)
}

// drop takes a witness away. mu is held.
func (ws *Witnesses) drop(w *Witness) {
	left := slices.DeleteFunc(ws.objects[w.of], func(o *Witness) bool { return o == w })
	ws.waiting.Add(int64(len(left) - len(ws.objects[w.of])))
	if len(left) == 0 {
		delete(ws.objects, w.of)
		return
	}
	ws.objects[w.of] = left
}

// witness has act called at the moment when an object has a version: at once if it has it
// now. An image that is not there is [ErrNotFound].
func (ws *Witnesses) witness(image events.ImageID, index uint64, version events.Position, act func(l *layer) error) (*Witness, error) {
	ws.core.applying.Lock()
	defer ws.core.applying.Unlock()
	if err := ws.core.usable(); err != nil {
		return nil, err
	}
	img, _, err := ws.catalogue.view(View{Image: image})
	if err != nil {
		return nil, err
	}
	since := ws.progress.appliedNow().Position
	w := &Witness{among: ws, of: witnessed{image, index}, version: version, act: act, done: make(chan struct{}), Since: since}
	s := img.stripe(index)
	s.mu.Lock()
	defer s.mu.Unlock()
	if img.versionOf(index) == version {
		w.testify(img)
		return w, nil
	}
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if ws.objects == nil {
		ws.objects = make(map[witnessed][]*Witness)
	}
	ws.objects[w.of] = append(ws.objects[w.of], w)
	ws.waiting.Add(1)
	return w, nil
}

// testify calls what is to be done at the moment, which is now. The stripe is held.
func (w *Witness) testify(img *Image) {
	w.err = w.act(img.active)
	close(w.done)
}

// changed tells the witnesses that an object has changed. Its stripe is held for writing.
func (ws *Witnesses) changed(img *Image, index uint64) {
	if ws.waiting.Load() == 0 {
		return
	}
	ws.mu.Lock()
	waiting := slices.Clone(ws.objects[witnessed{img.id, index}])
	ws.mu.Unlock()
	if len(waiting) == 0 {
		return
	}
	version := img.versionOf(index)
	for _, w := range waiting {
		if w.version != version {
			continue
		}
		ws.mu.Lock()
		stopped := !slices.Contains(ws.objects[w.of], w)
		ws.drop(w)
		ws.mu.Unlock()
		if !stopped {
			w.testify(img)
		}
	}
}

// rearranged tells the witnesses that anything may have changed but data that was written.
// applying is held, and no stripe.
func (ws *Witnesses) rearranged() {
	if ws.waiting.Load() == 0 {
		return
	}
	ws.mu.Lock()
	objects := make([]witnessed, 0, len(ws.objects))
	for of := range ws.objects {
		objects = append(objects, of)
	}
	ws.mu.Unlock()
	for _, of := range objects {
		img, _, err := ws.catalogue.view(View{Image: of.image})
		if err != nil {
			continue // removed: the version never comes
		}
		s := img.stripe(of.index)
		s.mu.Lock()
		ws.changed(img, of.index)
		s.mu.Unlock()
	}
}

// DigestWitness waits for the digests of an object in exactly a version.
type DigestWitness struct {
	*Witness
	Object ObjectDigest // once Done is closed, without error
}

// DigestAt returns the digests of an image's object when it has exactly a version, as soon as
// it has. A version that it had before and has no more, or never gets, is waited for until
// the witness is stopped. An image that is not there is [ErrNotFound].
func (ws *Witnesses) DigestAt(image events.ImageID, index uint64, version events.Position) (*DigestWitness, error) {
	w := &DigestWitness{}
	var err error
	w.Witness, err = ws.witness(image, index, version, func(l *layer) error {
		ws.core.chain.RLock()
		defer ws.core.chain.RUnlock()
		return l.digest(index, &w.Object)
	})
	return w, err
}

// RepairAt overwrites blocks of an image's object with other content when the object has
// exactly a version, as soon as it has: never otherwise. repair names the blocks and holds
// what belongs there at that version. Nothing but data changes: each block is written to
// the layer that a read of it comes to. Where that is none, or one from which snapshots read
// the same block, it fails with [ErrNotRepairable] and nothing is written: snapshots are
// repaired first, and what they share with the image is right then.
//
// The next checkpoint makes it durable. Waiting is as at [Witnesses.DigestAt].
func (ws *Witnesses) RepairAt(image events.ImageID, index uint64, repair ObjectCopy) (*Witness, error) {
	return ws.witness(image, index, repair.Version, func(l *layer) error {
		ws.core.chain.Lock()
		defer ws.core.chain.Unlock()
		return ws.catalogue.repair(l, index, repair, func(*Snapshot) bool { return true })
	})
}

// OutlineWitness waits for the outline of the replica at exactly a position.
type OutlineWitness struct {
	at      events.Position
	done    chan struct{}
	Outline Outline // once Done is closed
}

// Done is closed when the position is reached.
func (w *OutlineWitness) Done() <-chan struct{} { return w.done }

// OutlineAt returns the replica's outline when it comes to a position, at which a message
// ends. passed is true when it is behind that already: then nothing comes.
func (ws *Witnesses) OutlineAt(at events.Position) (w *OutlineWitness, passed bool) {
	ws.core.applying.Lock()
	defer ws.core.applying.Unlock()
	w = &OutlineWitness{at: at, done: make(chan struct{})}
	switch now := ws.progress.appliedNow().Position; {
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

// arrived tells the witnesses that a message was applied. applying is held.
func (ws *Witnesses) arrived(at events.Position) {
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
