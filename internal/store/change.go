package store

import (
	"slices"

	"tidemark/events"
)

// change is an IO event that changes data.
type change struct {
	kind   changeKind
	image  events.ImageID
	offset uint64 // bytes
	length uint64 // bytes
	data   []byte // for a write; for a pattern, one copy of it
}

type changeKind uint8

const (
	writing changeKind = iota + 1
	discarding
	zeroing
	repeating
)

// changeOf converts an event to a change, if it changes data.
func changeOf(e events.Event) (change, bool) {
	switch e := e.(type) {
	case events.Written:
		return change{writing, e.Image, e.Offset, uint64(len(e.Data)), e.Data}, true
	case events.Discarded:
		return change{discarding, e.Image, e.Offset, e.Length, nil}, true
	case events.Zeroed:
		return change{zeroing, e.Image, e.Offset, e.Length, nil}, true
	case events.PatternWritten:
		return change{repeating, e.Image, e.Offset, e.Length, e.Pattern}, true
	case events.CompareWritten:
		return change{writing, e.Image, e.Offset, uint64(len(e.Data)), e.Data}, true
	}
	return change{}, false
}

// valid reports whether a change is well-formed: its range is not empty and does not overflow, and a pattern fits it a
// whole number of times.
func (c *change) sound() bool {
	if c.length == 0 || c.offset+c.length < c.offset {
		return false
	}
	return c.kind != repeating || len(c.data) > 0 && c.length%uint64(len(c.data)) == 0
}

// span is the part of a change that lies in one object.
type span struct {
	index    uint64
	base     uint64 // offset of the object in the image
	from, to uint64 // offsets in the object
}

// span returns the part of the change in an object that it touches.
func (c *change) span(index, objectSize uint64) span {
	base := index * objectSize
	return span{
		index: index, base: base,
		from: max(c.offset, base) - base,
		to:   min(c.offset+c.length-base, objectSize),
	}
}

// segment returns the part of the change in a span as a staged segment.
func (c *change) segment(s span, position events.Position) segment {
	g := segment{from: uint32(s.from), to: uint32(s.to), hole: c.kind == discarding, position: position}
	switch c.kind {
	case writing:
		g.data = c.part(s)
	case repeating:
		g.data, g.repeats, g.phase = c.data, true, uint32(c.phase(s.base+s.from))
	case discarding, zeroing: // without data
	}
	return g
}

// phase returns the index in the pattern of the byte at an image offset.
func (c *change) phase(at uint64) uint64 { return (at - c.offset) % uint64(len(c.data)) }

// part returns the data that a write has for a span.
func (c *change) part(s span) []byte { return c.data[s.base+s.from-c.offset:][:s.to-s.from] }

func (img *Image) stage(c *change, position events.Position) {
	if c.offset+c.length > ObjectsMax*img.objectSize {
		return
	}
	first, count := Objects(c.offset, c.length, img.objectSize)
	if count > 1 {
		img.spanning.Lock()
		defer img.spanning.Unlock()
	}
	for index := first; index < first+count; index++ {
		s := img.stripe(index)
		g := c.segment(c.span(index, img.objectSize), position)
		s.mu.Lock()
		if s.staged == nil {
			s.staged = make(map[uint64]segments)
		}
		s.staged[index] = s.staged[index].insert(g)
		s.mu.Unlock()
	}
}

// unstage removes everything that a void entry has staged.
func (img *Image) unstage(c *change, position events.Position) {
	if c.offset+c.length > ObjectsMax*img.objectSize {
		return
	}
	first, count := Objects(c.offset, c.length, img.objectSize)
	for index := first; index < first+count; index++ {
		s := img.stripe(index)
		s.mu.Lock()
		s.unstage(c.span(index, img.objectSize), position)
		s.mu.Unlock()
	}
}

// unstageTo removes an object's segments that were staged up to a position. The stripe is held.
func (s *stripe) unstageTo(index uint64, position events.Position) {
	segs, ok := s.staged[index]
	if !ok {
		return
	}
	segs = slices.DeleteFunc(segs, func(g segment) bool { return g.position <= position })
	if len(segs) == 0 {
		delete(s.staged, index)
	} else {
		s.staged[index] = segs
	}
}

// unstage removes the segments that the entry at position staged in a span. The stripe is held.
func (s *stripe) unstage(p span, position events.Position) {
	segs, ok := s.staged[p.index]
	if !ok {
		return
	}
	if segs = segs.remove(uint32(p.from), uint32(p.to), position); len(segs) == 0 {
		delete(s.staged, p.index)
	} else {
		s.staged[p.index] = segs
	}
}
