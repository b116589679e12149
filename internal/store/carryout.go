package store

import (
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
)

// executePlan writes the planned changes. Readers see each block change once, from its staged or applied content to the
// result of the plan's last change. If the changes were not staged (on a follower), a reader could see a later change
// of one object before an earlier change of another. So all images are then locked, and the whole plan becomes visible
// at once.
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

// imageWork is one image's part of the plan, and its result.
type share struct {
	image   *Image
	objects []plannedObject
	lost    int // objects that have become missing
	err     error
}

// splitByImage divides the plan by image.
func (a *applier) share() []share {
	a.shares = a.shares[:0]
	for img, objects := range a.plan.images {
		a.shares = append(a.shares, share{image: img, objects: objects})
	}
	return a.shares
}

const (
	// writerBytes is the amount of data that justifies another goroutine.
	writerBytes = 256 << 10
	// writersMax is how many files of a directory are written to at a time.
	writersMax = 8
)

// writerCount returns how many goroutines to use for writing bytes to some images. A file gets at most one: the kernel
// serialises writes to a file, so a second writer would only spin on its lock.
func writerCount(images int, bytes uint64, processors int) int {
	return max(1, min(images, processors, writersMax, int(bytes/writerBytes)))
}

// writeImages executes each image's work, in parallel if there is enough of it. Each goroutine has its image's active
// layer to itself. Closed layers are shared, but change only under core.chain.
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

// spanWriter executes the planned changes of one layer's objects.
type spanWriter struct {
	witnesses *Witnesses

	layer    *layer
	writes   segments // pending writes of the current object
	pieces   [][]byte
	scatter  scatter
	holes    holes
	expanded []byte // buffer for copies of a pattern
	lost     int    // objects that have become missing
}

// writeImage executes one image's work.
func (w *spanWriter) share(p *plan, s *share, locked bool) {
	w.layer = s.image.active
	if s.err = w.carryOut(p, s.objects, locked); s.err != nil {
		w.forget()
		w.holes = holes{} // the freed blocks stay unpunched
	}
	s.lost, w.lost = w.lost, 0
}

// writeObjects changes objects in index order, except that the one written farthest into the file goes first. If the
// filesystem cannot hold a file that large, this fails before anything else has changed. locked is true if the caller
// holds the objects' stripes.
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

// farthest returns the index of the last object that receives data, or 0 if none does.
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

// writeObject changes a single object. Its stripe is held.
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

// finish sets the version of an object whose data have changed, and unstages it. All three happen under the object's
// lock, so a reader always sees either the staged or the applied data.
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
			continue // the content is already there, or was never installed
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

// flush writes an object's pending writes, with one call per contiguous run.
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

// reset drops the references to message memory.
func (w *spanWriter) forget() {
	clear(w.writes)
	clear(w.pieces)
	w.writes = w.writes[:0]
}

// applyNonWrite applies a discard, a zeroing or a pattern. Unlike writes, these are not merged.
func (w *spanWriter) apart(o *object, img *Image, s *plannedSpan) error {
	l, from, to := w.layer, s.span.from, s.span.to
	if s.change.kind == discarding {
		if s.span.base+to == img.Size() { // the last block has no data after the image's end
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
