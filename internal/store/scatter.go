package store

import (
	"fmt"
	"math/bits"

	"tidemark/internal/base/vfs"
)

// Objects are changed in groups, because a step of scattered writes has only one or two per object, and a system call
// for each would take a third of the time. A group is small, because its locks are held together and block readers and
// Stage.
const (
	groupObjects = 16
	groupLoad    = 512 << 10 // see writeLoad; one object may have more
)

// groupSize returns how many of some objects, from the first on, are changed together.
func groupSize(objects []plannedObject) int {
	n, load := 1, objects[0].load
	for n < min(len(objects), groupObjects) && load+objects[n].load <= groupLoad {
		n, load = n+1, load+objects[n].load
	}
	return n
}

// scatter holds pending writes of whole blocks to several objects of a layer.
type scatter struct {
	writes []vfs.Write
	pieces [][]byte // of all of them
	blocks []scattered
}

// scattered is the blocks [from, to) of an object that a write fills.
type scattered struct {
	object   *object
	from, to uint64
}

// writeGroup changes some objects of an image under their stripes. locked is true if the caller holds those. Objects
// that receive only whole blocks are written together, and their blocks are allocated only after all writes have
// succeeded.
func (w *spanWriter) group(p *plan, objects []plannedObject, locked bool) error {
	if !locked {
		img, stripes := objects[0].image, stripesOf(objects)
		stripes.each(img, func(s *stripe) { s.mu.Lock() })
		defer stripes.each(img, func(s *stripe) { s.mu.Unlock() })
	}
	defer w.scatter.forget()
	for i := range objects {
		if !objects[i].mixed {
			w.gather(p, &objects[i])
		} else if err := w.object(p, &objects[i]); err != nil {
			return err
		}
	}
	if err := w.writeGathered(); err != nil {
		return fmt.Errorf("apply changes up to entry %v from %s on: %w", p.last, objectName(objects[0].image.id, objects[0].index), err)
	}
	for i := range objects {
		if !objects[i].mixed {
			w.finish(p, &objects[i])
		}
	}
	return nil
}

// gather adds an object's writes to the scatter, without the parts that later writes cover.
func (w *spanWriter) gather(p *plan, planned *plannedObject) {
	defer w.forget()
	for i := planned.first; i >= 0; i = p.spans[i].next {
		if s := &p.spans[i]; s.verdict == apply {
			w.writes = w.writes.insert(s.change.segment(s.span, s.stamp.position))
		}
	}
	l, s := w.layer, &w.scatter
	for run := range w.writes.runs {
		from, to := uint64(run[0].from), uint64(run[len(run)-1].to)
		s.pieces = run.appendData(s.pieces)
		s.writes = append(s.writes, vfs.Write{Off: int64(planned.index*l.objectSize + from), Pieces: s.pieces[len(s.pieces)-len(run):]})
		s.blocks = append(s.blocks, scattered{l.objects.make(planned.index), from / BlockSize, to / BlockSize})
	}
}

func (w *spanWriter) writeGathered() error {
	l, s := w.layer, &w.scatter
	if len(s.writes) == 0 {
		return nil
	}
	if err := w.holes.punch(l); err != nil { // their space may be needed
		return err
	}
	l.unsynced = true
	if err := l.file.WriteScattered(s.writes); err != nil {
		return fmt.Errorf("write to layer %d: %w", l.id, err)
	}
	for _, b := range s.blocks {
		l.allocate(b.object, b.from, b.to)
	}
	return nil
}

// reset drops the references to message memory.
func (s *scatter) forget() {
	clear(s.writes)
	clear(s.pieces)
	clear(s.blocks)
	s.writes, s.pieces, s.blocks = s.writes[:0], s.pieces[:0], s.blocks[:0]
}

// stripeSet has a bit for each of an image's stripes.
type stripeSet uint64

const _ stripeSet = 1 << (stripeCount - 1) // all of them fit

func stripesOf(objects []plannedObject) (set stripeSet) {
	for i := range objects {
		set |= 1 << (objects[i].index % stripeCount)
	}
	return set
}

// each visits the stripes in lock order.
func (set stripeSet) each(img *Image, do func(*stripe)) {
	for ; set != 0; set &= set - 1 {
		do(&img.stripes[bits.TrailingZeros64(uint64(set))])
	}
}
