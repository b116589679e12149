package store

import (
	"cmp"
	"fmt"
	"math/bits"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/vfs"
)

// plannedMax is roughly how many spans are planned before the plan is executed. It bounds the memory that a plan of
// tiny changes takes.
const plannedMax = 16 << 10

// plan holds the validated changes of a step that are not yet executed, by object. Changes to different objects are
// independent: versions order the changes of one object, and anything that orders all of them (an operation, an intent,
// a tag, a flush, the end of the step) executes the plan first. So objects can be changed in file order, and data that
// a later change overwrites are never written.
type plan struct {
	objects []plannedObject
	spans   []plannedSpan
	places  map[plannedPlace]int // index in objects
	last    events.Position      // of the last change
	bytes   uint64               // of data to be written
}

type plannedPlace struct {
	image *Image
	index uint64
}

// plannedObject is an object's state after the planned changes.
type plannedObject struct {
	plannedPlace
	version     events.Position
	missing     bool   // it will be flagged missing
	changes     bool   // at least one span is not skipped
	mixed       bool   // some change is not a write of whole blocks
	load        uint64 // the disk load of its changes: see writeLoad
	first, last int    // indices of its first and last span in plan.spans; -1: none
}

// plannedSpan is the part of a change that lies in one object.
type plannedSpan struct {
	change change
	span   span
	action action
	stamp  stamp
	next   int // index of the object's next span in plan.spans; -1: none
}

// object returns the index in p.objects of an image's object. If the plan has not touched the object yet, it adds the
// object with its current version and no changes.
func (p *plan) object(img *Image, index uint64) int {
	place := plannedPlace{img, index}
	if i, ok := p.places[place]; ok {
		return i
	}
	if p.places == nil {
		p.places = make(map[plannedPlace]int)
	}
	l := img.active
	i := len(p.objects)
	p.objects = append(p.objects, plannedObject{
		plannedPlace: place, version: l.version(index), missing: l.objects.isMissing(index), first: -1, last: -1,
	})
	p.places[place] = i
	return i
}

// add appends s, the part of a change that lies in one object, to that object's list of changes in the plan. object is
// an index into p.objects. Unless s is to be skipped, the object's planned version becomes that of s. If s changes
// data, add also counts the bytes to be written.
func (p *plan) add(object int, s plannedSpan) {
	o := &p.objects[object]
	at := len(p.spans)
	s.next = -1
	p.spans = append(p.spans, s)
	if o.last < 0 {
		o.first = at
	} else {
		p.spans[o.last].next = at
	}
	o.last = at
	p.last = s.stamp.position

	if s.action != actionSkip {
		o.version = s.stamp.version
		o.changes = true
		o.missing = o.missing || s.action == actionMissing
	}
	if s.action == actionApply {
		length := s.span.to - s.span.from
		o.load += writeLoad(length)
		aligned := s.span.from%BlockSize == 0 && s.span.to%BlockSize == 0
		if s.change.kind != writing || !aligned {
			o.mixed = true
		}
		p.bytes += min(length, uint64(len(s.change.data)))
	}
}

// sortByFile sorts the objects into file order. Nothing can be added afterwards.
func (p *plan) sortByFile() {
	clear(p.places)
	slices.SortFunc(p.objects, func(a, b plannedObject) int {
		return cmp.Or(cmp.Compare(a.image.id, b.image.id), cmp.Compare(a.index, b.index))
	})
}

// images yields the objects of each image. The plan must be sorted.
func (p *plan) images(yield func(*Image, []plannedObject) bool) {
	for rest := p.objects; len(rest) > 0; {
		img := rest[0].image
		n := 1
		for n < len(rest) && rest[n].image == img {
			n++
		}
		if !yield(img, rest[:n]) {
			return
		}
		rest = rest[n:]
	}
}

// reset empties the plan and drops its references to message memory.
func (p *plan) reset() {
	clear(p.places)
	clear(p.objects)
	clear(p.spans)
	p.objects = p.objects[:0]
	p.spans = p.spans[:0]
	p.last = 0
	p.bytes = 0
}

// spanWriter executes the planned changes of one layer's objects.
type spanWriter struct {
	waiters *Waiters

	layer    *layer
	writes   segments // pending writes of the current object
	pieces   [][]byte
	scatter  scatter
	holes    holes
	expanded []byte // buffer for copies of a pattern
	missing  int    // objects that have become missing
}

// writeImage writes the planned changes of one image to its layer, and stores the outcome in work. locked is true if
// the caller holds the image's object locks. After a failure the layer is flagged as interrupted, because its blocks
// may be half written.
func (w *spanWriter) writeImage(p *plan, work *imageWork, locked bool) {
	w.layer = work.image.active
	work.err = w.writeObjects(p, work.objects, locked)
	if work.err != nil {
		w.layer.interrupted.Store(true)
		w.reset()
		w.holes = holes{} // the freed blocks stay unpunched
	}
	work.missing = w.missing
	w.missing = 0
}

// writeObjects writes the planned changes of one image's objects, in the order of their indices. However, the object
// whose data lie farthest into the file goes first. So if the filesystem cannot hold a file that large, the call fails
// before anything else has changed. locked is true if the caller holds the objects' locks.
func (w *spanWriter) writeObjects(p *plan, objects []plannedObject, locked bool) error {
	farthest := p.farthest(objects)
	inOrder := [...][]plannedObject{objects[farthest : farthest+1], objects[:farthest], objects[farthest+1:]}
	for _, rest := range inOrder {
		for len(rest) > 0 {
			n := groupSize(rest)
			if err := w.writeGroup(p, rest[:n], locked); err != nil {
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

// farthest returns the place in objects of the last object that receives data, as opposed to only discards. objects are
// sorted, so that object is written farthest into the file. It returns 0 if no object receives data.
func (p *plan) farthest(objects []plannedObject) int {
	for i := len(objects) - 1; i > 0; i-- {
		for s := objects[i].first; s >= 0; s = p.spans[s].next {
			if p.spans[s].action == actionApply && p.spans[s].change.kind != discarding {
				return i
			}
		}
	}
	return 0
}

// writeObject writes the planned changes of a single object, and then sets its new version. The caller holds the
// object's lock.
func (w *spanWriter) writeObject(p *plan, planned *plannedObject) error {
	if planned.changes {
		if err := w.change(w.layer.objects.ensure(planned.index), p, planned); err != nil {
			return fmt.Errorf("apply changes up to entry %v to %s: %w",
				p.spans[planned.last].stamp.position, objectName(planned.image.id, planned.index), err)
		}
	}
	w.finish(p, planned)
	return nil
}

// finish completes the planned changes of an object whose data have been written. It sets the object's version, drops
// the in-memory (staged) data that readers saw until now, and notifies the callers that wait for that version. The
// caller has held the object's lock since before the data changed, so a reader always sees either the staged or the
// written data.
func (w *spanWriter) finish(p *plan, planned *plannedObject) {
	if planned.changes {
		o := w.layer.objects.ensure(planned.index)
		if planned.missing && o.flags&missing == 0 {
			o.flags |= missing
			w.missing++
		}
		o.version = planned.version
		w.layer.touchWritten(o, planned.index, planned.load)
	}
	w.unstage(planned.image, planned.index, p.last)
}

// change executes the planned changes of one object in journal order. Consecutive writes are collected and written
// together, so that bytes which a later one overwrites are never written. It does not set the object's version.
func (w *spanWriter) change(o *object, p *plan, planned *plannedObject) error {
	for i := planned.first; i >= 0; i = p.spans[i].next {
		s := &p.spans[i]
		if s.action != actionApply {
			continue // the object already includes this change, or the object's content is missing from this copy
		}
		if s.change.kind == writing {
			w.writes = w.writes.insert(s.change.segment(s.span, s.stamp.position))
			continue
		}
		if err := w.flush(o, planned.index); err != nil {
			return err
		}
		if err := w.applyNonWrite(o, planned.image, s); err != nil {
			return err
		}
	}
	return w.flush(o, planned.index)
}

// flush writes the writes that were collected in w.writes to an object, with one call for each contiguous range. Any
// deferred punch of discarded blocks comes first, because it would otherwise erase the new data.
func (w *spanWriter) flush(o *object, index uint64) error {
	if len(w.writes) == 0 {
		return nil
	}
	defer w.reset()
	if err := w.holes.punch(w.layer); err != nil {
		return err
	}
	for run := range w.writes.runs {
		if err := w.writeRun(o, index, run); err != nil {
			return err
		}
	}
	return nil
}

// writeRun writes one contiguous range of an object, whose data are the adjacent segments in run. It writes the partial
// block at the end, then the whole blocks, and then the partial block at the start. The end goes first so that a file
// which would become too large fails before anything else has changed.
func (w *spanWriter) writeRun(o *object, index uint64, run segments) error {
	from := uint64(run[0].from)
	to := uint64(run[len(run)-1].to)
	start, end := wholeBlocks(from, to)
	if err := w.layer.patch(o, index, end, to, run.read); err != nil {
		return err
	}
	if start < end {
		w.pieces = run.appendData(w.pieces[:0], uint32(start), uint32(end))
		if err := w.layer.write(o, index, start/BlockSize, w.pieces); err != nil {
			return err
		}
	}
	return w.layer.patch(o, index, from, start, run.read)
}

// reset drops the references to message memory.
func (w *spanWriter) reset() {
	clear(w.writes)
	clear(w.pieces)
	w.writes = w.writes[:0]
}

// applyNonWrite applies to one object a discard, a zeroing, or the write of a repeated pattern. The range of a discard
// is collected in w.holes, so that adjacent ranges are punched out of the file together. Before the other two kinds,
// that deferred punch is carried out.
func (w *spanWriter) applyNonWrite(o *object, img *Image, s *plannedSpan) error {
	l := w.layer
	from := s.span.from
	to := s.span.to
	if s.change.kind == discarding {
		// A discard up to the image's end may free the whole last block, because the rest of that block has no data.
		if s.span.base+to == img.Size() {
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

// writePattern writes copies of a pattern, a bounded number of bytes at a time. The pieces end between blocks, so that
// a block which the pattern covers is replaced whole.
func (w *spanWriter) writePattern(o *object, c *change, p span) error {
	for from := p.from; from < p.to; {
		end := min(p.to, blockEnd(from+max(patternBufferBytes, uint64(len(c.data)))))
		size := end - from
		if uint64(len(w.expanded)) < size {
			w.expanded = make([]byte, size)
		}
		piece := w.expanded[:size]
		repeat(piece, c.data, c.phase(p.base+from))
		run := segments{{from: uint32(from), to: uint32(end), data: piece}}
		if err := w.writeRun(o, p.index, run); err != nil {
			return err
		}
		from += size
	}
	return nil
}

// firstOf returns the stamp of the first planned change of an image.
func (p *plan) firstOf(img *Image) stamp {
	first := slices.IndexFunc(p.spans, func(s plannedSpan) bool { return s.change.image == img.id })
	return p.spans[first].stamp
}

// applyInLogOrder applies an image's planned changes one at a time, in journal order, until one fails. It returns the
// entry that has failed, and its error. It is used after writing them together has failed, to find the first entry that
// the file rejects.
//
// Within an entry the last object goes first, so that an entry beyond the largest file size fails before any of it is
// written. locked is true if the caller holds the image's object locks.
func (w *spanWriter) applyInLogOrder(p *plan, img *Image, objects []plannedObject, locked bool) (refused stamp, err error) {
	byIndex := func(o plannedObject, index uint64) int { return cmp.Compare(o.index, index) }
	for first, end := 0, 0; first < len(p.spans); first = end {
		// The spans [first, end) are those of one entry.
		end = first + 1
		for end < len(p.spans) && p.spans[end].stamp.position == p.spans[first].stamp.position {
			end++
		}
		for i := end - 1; i >= first && p.spans[i].change.image == img.id; i-- {
			s := &p.spans[i]
			at, _ := slices.BinarySearchFunc(objects, s.span.index, byIndex)
			if err := w.applySpan(&objects[at], s, locked); err != nil {
				return s.stamp, fmt.Errorf("a change at byte %d: %w", s.span.base+s.span.from, err)
			}
		}
	}
	return stamp{}, nil
}

// applySpan applies s, the part of one change that lies in one object, and sets the object's version. It takes the
// object's lock, unless locked says that the caller holds it.
func (w *spanWriter) applySpan(planned *plannedObject, s *plannedSpan, locked bool) error {
	if s.action != actionApply {
		return nil // the object already includes this change, or the object's content is missing from this copy
	}
	if !locked {
		stripe := planned.image.stripe(planned.index)
		stripe.mu.Lock()
		defer stripe.mu.Unlock()
	}
	defer func() { w.holes = holes{} }() // the blocks that a discard frees here are not punched out of the file
	o := w.layer.objects.ensure(planned.index)
	if s.change.kind == writing {
		w.writes = w.writes.insert(s.change.segment(s.span, s.stamp.position))
		if err := w.flush(o, planned.index); err != nil {
			return err
		}
	} else if err := w.applyNonWrite(o, planned.image, s); err != nil {
		return err
	}
	o.version = s.stamp.version
	w.layer.touch(o, planned.index)
	return nil
}

// unstage drops the in-memory (staged) data of an object's entries up to the position to, once these entries are
// applied or never will be. It also notifies the callers that wait for the object's version. The caller holds the
// object's lock.
func (w *spanWriter) unstage(img *Image, index uint64, to events.Position) {
	img.stripe(index).unstageTo(index, to)
	w.waiters.objectChanged(img, index)
}

// holes merges adjacent freed ranges of a file into one punch. Readers never read freed blocks, so the punch can be
// deferred, but it must precede the next write to them.
type holes struct{ from, to uint64 }

// add adds the whole blocks among bytes [from, to) of the layer's file to the range that is waiting to be punched. If
// they do not directly follow that range, it punches the old range first, and starts a new one.
func (h *holes) add(l *layer, from, to uint64) error {
	from = (from + BlockSize - 1) / BlockSize * BlockSize
	to = to / BlockSize * BlockSize
	if from >= to {
		return nil
	}
	if from == h.to {
		h.to = to
		return nil
	}
	err := h.punch(l)
	h.from = from
	h.to = to
	return err
}

func (h *holes) punch(l *layer) error {
	err := l.punch(h.from, h.to)
	*h = holes{}
	return err
}

// patternBufferBytes is the minimum size of the buffer into which a pattern is expanded for writing.
const patternBufferBytes = 64 << 10

// Objects are changed in groups, because a step of scattered writes has only one or two per object, and a system call
// for each would take a third of the time. A group is small, because its locks are held together and block readers and
// Stage.
const (
	groupObjects = 16
	groupLoad    = 512 << 10 // see writeLoad; one object may have more
)

// groupSize returns how many of the leading objects are written together while their locks are held. That is at least
// one, at most groupObjects, and no more than amount to groupLoad bytes.
func groupSize(objects []plannedObject) int {
	n := 1
	load := objects[0].load
	for n < min(len(objects), groupObjects) && load+objects[n].load <= groupLoad {
		load += objects[n].load
		n++
	}
	return n
}

// scatter holds pending writes of whole blocks to several objects of a layer.
type scatter struct {
	writes []vfs.Write
	pieces [][]byte // backs the Pieces of all writes
	blocks []scattered
}

// scattered is the object and the block at which a write begins.
type scattered struct {
	object       *object
	index, first uint64
}

// writeGroup writes the planned changes of a few objects of one image. It holds their locks (stripes) throughout, and
// takes them unless locked says that the caller has.
//
// The objects that receive only writes of whole blocks are written together, to save system calls. Their blocks are
// marked as allocated only after all those writes have succeeded. Each other object, which the field mixed marks, is
// written by itself.
func (w *spanWriter) writeGroup(p *plan, objects []plannedObject, locked bool) error {
	if !locked {
		img, stripes := objects[0].image, stripesOf(objects)
		stripes.each(img, func(s *stripe) { s.mu.Lock() })
		defer stripes.each(img, func(s *stripe) { s.mu.Unlock() })
	}
	defer w.scatter.reset()
	for i := range objects {
		if !objects[i].mixed {
			w.gather(p, &objects[i])
		} else if err := w.writeObject(p, &objects[i]); err != nil {
			return err
		}
	}
	if err := w.writeGathered(); err != nil {
		return fmt.Errorf("apply changes up to entry %v from %s on: %w",
			p.last, objectName(objects[0].image.id, objects[0].index), err)
	}
	for i := range objects {
		if !objects[i].mixed {
			w.finish(p, &objects[i])
		}
	}
	return nil
}

// gather adds an object's planned writes to w.scatter, the list of writes that go to the file together. It merges
// adjacent writes, and leaves out the bytes that later writes overwrite. All the writes must be of whole blocks.
func (w *spanWriter) gather(p *plan, planned *plannedObject) {
	defer w.reset()
	for i := planned.first; i >= 0; i = p.spans[i].next {
		if s := &p.spans[i]; s.action == actionApply {
			w.writes = w.writes.insert(s.change.segment(s.span, s.stamp.position))
		}
	}

	l := w.layer
	s := &w.scatter
	for run := range w.writes.runs {
		from := uint64(run[0].from)
		s.pieces = run.appendData(s.pieces, run[0].from, run[len(run)-1].to)
		pieces := s.pieces[len(s.pieces)-len(run):] // one for each segment
		s.writes = append(s.writes, vfs.Write{Off: int64(planned.index*l.objectSize + from), Pieces: pieces})
		o := l.objects.ensure(planned.index)
		s.blocks = append(s.blocks, scattered{object: o, index: planned.index, first: from / BlockSize})
	}
}

// writeGathered writes the writes that were collected in w.scatter to the layer's file. It then gives the written
// blocks their checksums, and marks them as allocated.
func (w *spanWriter) writeGathered() error {
	l := w.layer
	s := &w.scatter
	if len(s.writes) == 0 {
		return nil
	}
	if err := w.holes.punch(l); err != nil { // the writes may need the freed space
		return err
	}
	l.unsynced = true
	if err := l.file.WriteScattered(s.writes); err != nil {
		return fmt.Errorf("write to layer %d: %w", l.id, err)
	}
	for i, b := range s.blocks {
		if err := l.finishWrite(b.object, b.index, b.first, s.writes[i].Pieces); err != nil {
			return err
		}
	}
	return nil
}

// reset drops the references to message memory.
func (s *scatter) reset() {
	clear(s.writes)
	clear(s.pieces)
	clear(s.blocks)
	s.writes = s.writes[:0]
	s.pieces = s.pieces[:0]
	s.blocks = s.blocks[:0]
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
