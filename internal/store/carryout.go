package store

import (
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
)

// carryOut does what is planned. Readers see each block change once, from what was staged
// or applied before to what the last change in the plan leaves there. Where nothing was
// staged (a follower), a reader would see a later change of one object before an earlier
// one of another: there all of the plan shows at once.
func (a *applier) carryOut() error {
	p := &a.plan
	if len(p.spans) == 0 {
		p.reset()
		return nil
	}
	p.arrange()
	together := p.last > a.progress.shown()
	if together {
		for img := range p.images {
			img.lockAll()
			defer img.unlockAll()
		}
	}
	defer p.reset()
	shares := a.share()
	defer clear(shares)
	a.write(shares, together)
	for _, s := range shares {
		a.layers.lost += s.lost
		if s.err == nil {
			continue
		}
		if err := a.salvage(s.image, s.objects, together, s.err); err != nil {
			return a.core.fail(err)
		}
	}
	return nil
}

// share is what is planned for one image, and what became of it.
type share struct {
	image   *Image
	objects []plannedObject
	lost    int // objects that have become missing
	err     error
}

// share divides the plan by images.
func (a *applier) share() []share {
	a.shares = a.shares[:0]
	for img, objects := range a.plan.images {
		a.shares = append(a.shares, share{image: img, objects: objects})
	}
	return a.shares
}

const (
	// writerBytes is how much data make another goroutine worth waking.
	writerBytes = 256 << 10
	// writersMax is how many files of a directory are written to at a time.
	writersMax = 8
)

// writerCount returns how many goroutines write a number of bytes to some images. One file has one: the kernel
// lets one write at a time into it, and a second writer would only spin on its lock.
func writerCount(images int, bytes uint64, processors int) int {
	return max(1, min(images, processors, writersMax, int(bytes/writerBytes)))
}

// write carries the shares out, several at a time if that pays. A share has its image's active layer to
// itself; what they have in common, closed layers, changes only under the lock of the chain.
func (a *applier) write(shares []share, locked bool) {
	count := 1
	if len(shares) > 1 {
		count = writerCount(len(shares), a.plan.bytes, runtime.GOMAXPROCS(0))
	}
	for len(a.writers) < count {
		a.writers = append(a.writers, &spanWriter{witnesses: a.witnesses})
	}
	var next atomic.Int64
	work := func(w *spanWriter) {
		for i := int(next.Add(1)) - 1; i < len(shares); i = int(next.Add(1)) - 1 {
			w.share(&a.plan, &shares[i], locked)
		}
	}
	var others sync.WaitGroup
	for _, w := range a.writers[1:count] {
		others.Go(func() { work(w) })
	}
	work(a.writers[0])
	others.Wait()
}

// spanWriter carries out what is planned for the objects of one layer.
type spanWriter struct {
	witnesses *Witnesses

	layer    *layer
	writes   segments // of the object at hand, not in the file yet
	pieces   [][]byte
	scatter  scatter
	holes    holes
	expanded []byte // room for copies of a pattern
	lost     int    // objects that have become missing
}

// share carries out one image's share.
func (w *spanWriter) share(p *plan, s *share, locked bool) {
	w.layer = s.image.active
	if s.err = w.carryOut(p, s.objects, locked); s.err != nil {
		w.forget()
		w.holes = holes{} // what was freed keeps its space
	}
	s.lost, w.lost = w.lost, 0
}

// carryOut changes objects in the order of their indices, but for the one that is written
// farthest into the file: if no file can be so large, nothing else was changed before that is
// known. locked says that their stripes are held.
func (w *spanWriter) carryOut(p *plan, objects []plannedObject, locked bool) error {
	farthest := p.farthest(objects)
	for _, rest := range [...][]plannedObject{objects[farthest : farthest+1], objects[:farthest], objects[farthest+1:]} {
		for len(rest) > 0 {
			n := groupSize(rest)
			if err := w.group(p, rest[:n], locked); err != nil {
				return err
			}
			rest = rest[n:]
		}
	}
	if err := w.holes.punch(w.layer); err != nil {
		return fmt.Errorf("apply changes up to entry %v: %w", p.last, err)
	}
	return nil
}

// farthest returns the last of an image's objects that data are written to; the first if there
// is none.
func (p *plan) farthest(objects []plannedObject) int {
	for i := len(objects) - 1; i > 0; i-- {
		for s := objects[i].first; s >= 0; s = p.spans[s].next {
			if p.spans[s].verdict == apply && p.spans[s].change.kind != discarding {
				return i
			}
		}
	}
	return 0
}

// object changes one object by itself. Its stripe is held.
func (w *spanWriter) object(p *plan, planned *plannedObject) error {
	if planned.changes {
		if err := w.change(w.layer.objects.make(planned.index), p, planned); err != nil {
			return fmt.Errorf("apply changes up to entry %v to %s: %w",
				p.spans[planned.last].stamp.position, objectName(planned.image.id, planned.index), err)
		}
	}
	w.finish(p, planned)
	return nil
}

// finish gives an object whose data were changed its version, and lets what was staged of it go: all
// three under its lock, so that no reader sees neither.
func (w *spanWriter) finish(p *plan, planned *plannedObject) {
	if planned.changes {
		o := w.layer.objects.make(planned.index)
		if planned.absent && o.flags&missing == 0 {
			o.flags |= missing
			w.lost++
		}
		o.version = planned.version
		w.layer.touchWritten(o, planned.index, planned.load)
	}
	planned.image.stripe(planned.index).unstageTo(planned.index, p.last)
	w.witnesses.changed(planned.image, planned.index)
}

// change changes an object's data and allocation.
func (w *spanWriter) change(o *object, p *plan, planned *plannedObject) error {
	for i := planned.first; i >= 0; i = p.spans[i].next {
		s := &p.spans[i]
		if s.verdict != apply {
			continue // its content is there already, or never was
		}
		if s.change.kind == writing {
			w.writes = w.writes.insert(s.change.segment(s.span, s.stamp.position))
			continue
		}
		if err := w.flush(o, planned.index); err != nil {
			return err
		}
		if err := w.apart(o, planned.image, s); err != nil {
			return err
		}
	}
	return w.flush(o, planned.index)
}

// flush writes what is gathered of an object, as few writes as its gaps allow.
func (w *spanWriter) flush(o *object, index uint64) error {
	if len(w.writes) == 0 {
		return nil
	}
	defer w.forget()
	if err := w.holes.punch(w.layer); err != nil {
		return err
	}
	for run := range w.writes.runs {
		w.pieces = run.appendData(w.pieces[:0])
		if err := w.layer.write(o, index, uint64(run[0].from), uint64(run[len(run)-1].to), w.pieces); err != nil {
			return err
		}
	}
	return nil
}

// forget lets the memory of messages go.
func (w *spanWriter) forget() {
	clear(w.writes)
	clear(w.pieces)
	w.writes = w.writes[:0]
}

// apart makes a change that is not gathered.
func (w *spanWriter) apart(o *object, img *Image, s *plannedSpan) error {
	l, from, to := w.layer, s.span.from, s.span.to
	if s.change.kind == discarding {
		if s.span.base+to == img.Size() { // nothing lies behind it in the last block
			to = blockEnd(to)
		}
		if err := l.discard(o, s.span.index, from, to); err != nil {
			return err
		}
		return w.holes.add(l, s.span.base+from, s.span.base+to)
	}
	if err := w.holes.punch(l); err != nil {
		return err
	}
	if s.change.kind == zeroing {
		return l.zero(o, s.span.index, from, to)
	}
	return w.writePattern(o, &s.change, s.span)
}

// writePattern writes copies of a pattern, a bounded number of bytes at a time.
func (w *spanWriter) writePattern(o *object, c *change, p span) error {
	for from := p.from; from < p.to; {
		room := min(p.to-from, max(patternRoom, uint64(len(c.data))))
		if uint64(len(w.expanded)) < room {
			w.expanded = make([]byte, room)
		}
		piece := w.expanded[:room]
		repeat(piece, c.data, c.phase(p.base+from))
		if err := w.layer.write(o, p.index, from, from+room, [][]byte{piece}); err != nil {
			return err
		}
		from += room
	}
	return nil
}
