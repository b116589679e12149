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
		return change{kind: writing, image: e.Image, offset: e.Offset, length: uint64(len(e.Data)), data: e.Data}, true
	case events.Discarded:
		return change{kind: discarding, image: e.Image, offset: e.Offset, length: e.Length}, true
	case events.Zeroed:
		return change{kind: zeroing, image: e.Image, offset: e.Offset, length: e.Length}, true
	case events.PatternWritten:
		return change{kind: repeating, image: e.Image, offset: e.Offset, length: e.Length, data: e.Pattern}, true
	case events.CompareWritten:
		return change{kind: writing, image: e.Image, offset: e.Offset, length: uint64(len(e.Data)), data: e.Data}, true
	}
	return change{}, false
}

// valid reports whether a change is well-formed: its range is not empty and does not overflow, and a pattern fits it a
// whole number of times.
func (c *change) valid() bool {
	if c.length == 0 || c.offset+c.length < c.offset {
		return false
	}
	return c.kind != repeating || (len(c.data) > 0 && c.length%uint64(len(c.data)) == 0)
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

// segment returns the part of the change that lies in the range s of one object, in the form in which pending changes
// are kept in memory. position is that of the change's entry. The segment refers to the change's data, and does not
// copy them.
func (c *change) segment(s span, position events.Position) segment {
	g := segment{from: uint32(s.from), to: uint32(s.to), hole: c.kind == discarding, position: position}
	switch c.kind {
	case writing:
		g.data = c.part(s)
	case repeating:
		g.data = c.data
		g.repeats = true
		g.phase = uint32(c.phase(s.base + s.from))
	case discarding, zeroing: // without data
	}
	return g
}

// phase returns the index in the pattern of the byte at an image offset.
func (c *change) phase(at uint64) uint64 { return (at - c.offset) % uint64(len(c.data)) }

// part returns the data that a write has for a span.
func (c *change) part(s span) []byte {
	start := s.base + s.from - c.offset
	return c.data[start:][:s.to-s.from]
}

// stage makes a change that is logged but not yet applied visible to readers, by keeping it in memory. It becomes
// visible in all its objects at once. position is that of its entry. A change that ends beyond the largest possible
// image is ignored.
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

// unstage removes the in-memory data with which the entry at position was made visible to readers before being applied.
// It is for an entry that will never be applied, because its run is incomplete or its image is quarantined.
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

// unstageTo removes an object's staged changes, which readers see from memory, for all entries up to a position. The
// caller holds s.mu.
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

// unstage removes what the entry at position has staged in the range p of one object. Staged changes are those that
// readers see from memory until they are applied. The caller holds s.mu.
func (s *stripe) unstage(p span, position events.Position) {
	segs, ok := s.staged[p.index]
	if !ok {
		return
	}
	segs = segs.remove(uint32(p.from), uint32(p.to), position)
	if len(segs) == 0 {
		delete(s.staged, p.index)
	} else {
		s.staged[p.index] = segs
	}
}

// segment is a staged change of one object: the bytes [from, to) of it, counted from
// the object's start.
type segment struct {
	from, to uint32
	hole     bool            // discarded; false with nil data: zeroes
	position events.Position // of the entry that staged it
	data     []byte          // to-from bytes that the batch owns, or nil
	// repeats is set if data is a pattern of any length, which starts at index phase.
	repeats bool
	phase   uint32
}

// segments are the staged changes of one object: sorted, not overlapping, the newest
// wins.
type segments []segment

// search returns the index of the first segment that ends after at.
func (s segments) search(at uint32) int {
	lo := 0
	hi := len(s)
	for lo < hi {
		if mid := (lo + hi) / 2; s[mid].to > at {
			hi = mid
		} else {
			lo = mid + 1
		}
	}
	return lo
}

// part returns the piece [from, to) of a segment that covers it.
func (g segment) part(from, to uint32) segment {
	switch {
	case g.repeats:
		g.phase = (g.phase + from - g.from) % uint32(len(g.data))
	case g.data != nil:
		g.data = g.data[from-g.from : to-g.from]
	}
	g.from = from
	g.to = to
	return g
}

// read fills p with the segment's bytes from byte at of the object on.
func (g *segment) read(p []byte, at uint32) {
	switch {
	case g.repeats:
		repeat(p, g.data, uint64(g.phase+at-g.from)%uint64(len(g.data)))
	case g.data == nil:
		clear(p)
	default:
		copy(p, g.data[at-g.from:])
	}
}

// repeat fills p with copies of a pattern, starting at index phase of the pattern.
func repeat(p, pattern []byte, phase uint64) {
	n := copy(p, pattern[phase:])
	n += copy(p[n:], pattern[:phase])
	// p now begins with one whole period of the pattern. Fill the rest by copying the periods that p already has.
	for n < len(p) {
		whole := n / len(pattern) * len(pattern)
		n += copy(p[n:], p[:whole])
	}
}

// insert adds a segment on top of the others, which are trimmed, split or replaced where it overlaps them.
func (s segments) insert(g segment) segments {
	first := s.search(g.from)
	last := first
	var around [3]segment // the remainder of the first, the new one, the remainder of the last
	n := 0
	if first < len(s) && s[first].from < g.from {
		around[n] = s[first].part(s[first].from, g.from)
		n++
	}
	around[n] = g
	n++
	for last < len(s) && s[last].from < g.to {
		if s[last].to > g.to {
			around[n] = s[last].part(g.to, s[last].to)
			n++
		}
		last++
	}
	return slices.Replace(s, first, last, around[:n]...)
}

// runs yields each group of segments that follow each other without a gap. These groups are unrelated to a journal's
// runs.
func (s segments) runs(yield func(segments) bool) {
	for len(s) > 0 {
		n := 1
		for n < len(s) && s[n].from == s[n-1].to {
			n++
		}
		if !yield(s[:n]) {
			return
		}
		s = s[n:]
	}
}

// appendData appends to pieces the data of the segments in bytes [from, to) of the object, one slice for each segment.
// The segments must be adjacent, and must hold written data, not zeroes or a pattern.
func (s segments) appendData(pieces [][]byte, from, to uint32) [][]byte {
	for i := range s {
		if g := &s[i]; g.from < to && g.to > from {
			start, end := max(from, g.from), min(to, g.to)
			pieces = append(pieces, g.data[start-g.from:end-g.from])
		}
	}
	return pieces
}

// read fills p with the bytes of adjacent segments, from byte at of the object on.
func (s segments) read(p []byte, at uint64) {
	for i := s.search(uint32(at)); len(p) > 0; i++ {
		n := min(uint64(len(p)), uint64(s[i].to)-at)
		s[i].read(p[:n], uint32(at))
		p = p[n:]
		at += n
	}
}

// remove returns s without the segments in bytes [from, to) that came from the entry at position. It modifies s.
func (s segments) remove(from, to uint32, position events.Position) segments {
	first := s.search(from)
	if first == 0 && len(s) > 0 { // fast path: sequential writes are applied in order
		removesFirst := s[0].to <= to && s[0].position == position
		onlyFirst := len(s) == 1 || s[1].from >= to
		if removesFirst && onlyFirst {
			s[0].data = nil // the slice's array still holds this segment, and must not keep its data in memory
			return s[1:]
		}
	}

	out := first // where the next segment that stays is moved to
	i := first
	for ; i < len(s) && s[i].from < to; i++ {
		if s[i].position != position {
			s[out] = s[i]
			out++
		}
	}
	return slices.Delete(s, out, i)
}
