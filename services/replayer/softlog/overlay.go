package softlog

import (
	"slices"
	"sort"

	"tidemark/events"
)

// overlay holds the visible parts of a log's writes, by object.
type overlay map[objectKey]*object

type objectKey struct {
	image events.ImageID
	index uint64
}

type object struct {
	last   *write
	pieces []piece // sorted, and not overlapping
}

// piece is the bytes [from, to) of an image, as a write shows them.
type piece struct {
	from, to uint64
	of       *write
}

// search returns the index of the first piece that ends after an offset.
func (o *object) search(offset uint64) int {
	return sort.Search(len(o.pieces), func(i int) bool { return o.pieces[i].to > offset })
}

// add puts a write on top of the earlier ones.
func (v overlay) add(w *write) {
	first, count := w.objects()
	for index := first; index < first+count; index++ {
		key := objectKey{w.Image, index}
		if v[key] == nil {
			v[key] = &object{}
		}
		from := max(w.Offset, index*w.ObjectSize)
		to := min(w.Offset+w.Length, (index+1)*w.ObjectSize)
		v[key].cover(piece{from: from, to: to, of: w})
	}
}

// cover puts a piece on top of the others, which are trimmed, split or replaced where it overlaps them.
func (o *object) cover(p piece) {
	first := o.search(p.from)
	last := o.search(p.to)
	with := []piece{p}
	if first < len(o.pieces) && o.pieces[first].from < p.from { // the beginning of that piece stays visible
		with = []piece{{from: o.pieces[first].from, to: p.from, of: o.pieces[first].of}, p}
	}
	if last < len(o.pieces) { // the first piece that ends after p stays, without any part that p covers
		o.pieces[last].from = max(o.pieces[last].from, p.to)
	}
	o.last = p.of
	o.pieces = slices.Replace(o.pieces, first, last, with...)
}

// remove removes w, which must be the oldest write.
func (v overlay) remove(w *write) {
	first, count := w.objects()
	for index := first; index < first+count; index++ {
		key := objectKey{w.Image, index}
		if o := v[key]; o.last == w { // the oldest write is also the object's newest, so it is the only one
			delete(v, key)
		} else {
			o.pieces = slices.DeleteFunc(o.pieces, func(p piece) bool { return p.of == w })
		}
	}
}

// read fills p with an image's bytes from offset on. They come from the overlay (the writes in the soft master's log)
// where it has any, and otherwise from base, the image in the node's copy. Overwritten parts of the copy are not read
// at all, so a bad block there no longer fails reads.
func (v overlay) read(base Base, p []byte, offset uint64) error {
	end := offset + uint64(len(p))
	for at := offset; at < end; {
		// The copy provides [at, from), and the overlay's next piece [from, to).
		shown := v.next(base.ID(), base.ObjectSize(), at, end)
		from := max(shown.from, at)
		to := min(shown.to, end)
		if _, err := base.ReadAt(p[at-offset:from-offset], int64(at)); err != nil {
			return err
		}
		if from < to {
			if err := shown.of.read(p[from-offset:to-offset], from); err != nil {
				return err
			}
		}
		at = to
	}
	// The image may have shrunk since the overlay's writes. An empty read checks that the range still ends within it.
	_, err := base.ReadAt(nil, int64(offset)+int64(len(p)))
	return err
}

// next returns the first piece (the visible part of a logged write) of an image that overlaps [offset, end). If there
// is none, it returns an empty piece at end.
func (v overlay) next(image events.ImageID, objectSize, offset, end uint64) piece {
	for index := offset / objectSize; index*objectSize < end; index++ {
		if o := v[objectKey{image, index}]; o != nil {
			if i := o.search(offset); i < len(o.pieces) && o.pieces[i].from < end {
				return o.pieces[i]
			}
		}
	}
	return piece{from: end, to: end}
}
