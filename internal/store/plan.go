package store

import (
	"cmp"
	"slices"

	"tidemark/events"
)

// plannedMax is roughly how many spans are planned before the plan is executed. It bounds the memory that a plan of
// tiny changes takes.
const plannedMax = 16 << 10

// plan holds the validated changes of a step that are not yet executed, by object. Changes to different objects are
// independent: versions order the changes of one object, and anything that orders all of them (an operation, a fact, a
// tag, a flush, the end of the step) executes the plan first. So objects can be changed in file order, and data that a
// later change overwrites are never written.
type plan struct {
	objects []plannedObject
	spans   []plannedSpan
	places  map[plannedPlace]int // in objects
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
	absent      bool   // it will be flagged missing
	changes     bool   // at least one span is not skipped
	mixed       bool   // some change is not a write of whole blocks
	load        uint64 // the disk load of its changes: see writeLoad
	first, last int    // in spans; -1: none
}

// plannedSpan is the part of a change that lies in one object.
type plannedSpan struct {
	change  change
	span    span
	verdict verdict
	stamp   stamp
	next    int // the object's next one in spans; -1: none
}

// object returns an object's index in the plan, and adds it with its current state if it is new.
func (p *plan) object(img *Image, index uint64) int {
	place := plannedPlace{img, index}
	if i, ok := p.places[place]; ok {
		return i
	}
	if p.places == nil {
		p.places = make(map[plannedPlace]int)
	}
	l, i := img.active, len(p.objects)
	p.objects = append(p.objects, plannedObject{
		plannedPlace: place, version: l.version(index), absent: l.objects.isMissing(index), first: -1, last: -1,
	})
	p.places[place] = i
	return i
}

// add plans a span of an object.
func (p *plan) add(object int, s plannedSpan) {
	o, at := &p.objects[object], len(p.spans)
	s.next = -1
	p.spans = append(p.spans, s)
	if o.last < 0 {
		o.first = at
	} else {
		p.spans[o.last].next = at
	}
	o.last, p.last = at, s.stamp.position
	if s.verdict != skip {
		o.version, o.changes = s.stamp.version, true
		o.absent = o.absent || s.verdict == lack
	}
	if s.verdict == apply {
		length := s.span.to - s.span.from
		o.load += writeLoad(length)
		o.mixed = o.mixed || s.change.kind != writing || (s.span.from|s.span.to)%BlockSize != 0
		p.bytes += min(length, uint64(len(s.change.data)))
	}
}

// sortByFile sorts the objects into file order. Nothing can be added afterwards.
func (p *plan) arrange() {
	clear(p.places)
	slices.SortFunc(p.objects, func(a, b plannedObject) int {
		return cmp.Or(cmp.Compare(a.image.id, b.image.id), cmp.Compare(a.index, b.index))
	})
}

// images yields the objects of each image. The plan must be sorted.
func (p *plan) images(yield func(*Image, []plannedObject) bool) {
	for rest := p.objects; len(rest) > 0; {
		img, n := rest[0].image, 1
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
	p.objects, p.spans, p.last, p.bytes = p.objects[:0], p.spans[:0], 0, 0
}
