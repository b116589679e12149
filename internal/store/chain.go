package store

import "tidemark/events"

// Each block of an object is, in one layer, one of: allocated (it lies in the file),
// hidden (it reads as zeroes), or neither: then the layer below says what it shows, as
// far as the overlap reaches; behind it, and where there is no layer below, zeroes.
//
//	active     [ A A . . h . | . . ]     A allocated  h hidden  . neither  | overlap
//	             |   |   |
//	parent     [ x A A . A A   A A ]
//	                   |
//	base       [ A x A A A A ]
//	shows        A A A A 0 A   0 0
//
// Whoever walks a chain holds core.chain, or is the applier.

// shownBlocks returns how many blocks of an object may show what lies below, from its
// first on.
func (l *layer) shownBlocks(index uint64) uint64 {
	base := index * l.objectSize
	if l.parent == nil || base >= l.overlap {
		return 0
	}
	return min(l.overlap-base, l.objectSize) / BlockSize
}

// shows reports whether a block shows data of a layer below. o may be nil.
func (l *layer) shows(o *object, index, block uint64) bool {
	for block < l.shownBlocks(index) {
		if o != nil && (o.blocks.has(block) || o.hidden.has(block)) {
			return false
		}
		l = l.parent
		if o = l.objects.get(index); o != nil && o.blocks.has(block) {
			return true
		}
	}
	return false
}

// version returns the version of an object as a layer shows it: that of the first layer,
// from this one down, in which it was touched.
func (l *layer) version(index uint64) events.Position {
	base := index * l.objectSize
	for {
		if v := l.objects.version(index); v != 0 {
			return v
		}
		if l.floor != 0 && base < l.floorEnd {
			return l.floor
		}
		if l.parent == nil || base >= l.overlap {
			return 0
		}
		l = l.parent
	}
}

// read fills p with what a layer shows of an object, from byte from of it on.
func (l *layer) read(index, from uint64, p []byte) error {
	for {
		o := l.objects.get(index)
		switch {
		case o != nil && o.blocks != nil && o.blocks == l.objects.full:
			return l.readFile(index*l.objectSize+from, p)
		case o != nil && (o.blocks != nil || o.hidden != nil):
			return l.readMixed(o, index, from, p)
		}
		shown := l.shownBlocks(index) * BlockSize
		if shown < from+uint64(len(p)) {
			rest := max(shown, from) - from
			clear(p[rest:])
			p = p[:rest]
		}
		if len(p) == 0 {
			return nil
		}
		l = l.parent
	}
}

// readMixed reads from an object that has some of its blocks.
func (l *layer) readMixed(o *object, index, from uint64, p []byte) error {
	to := from + uint64(len(p))
	shown := l.shownBlocks(index)
	for at := from; at < to; {
		block, limit := at/BlockSize, (to+BlockSize-1)/BlockSize
		allocated, end := o.blocks.run(block, limit)
		below := false
		if !allocated && block < shown {
			var hidden bool
			hidden, end = o.hidden.run(block, min(end, shown))
			below = !hidden
		}
		next := min(to, end*BlockSize)
		piece := p[at-from : next-from]
		var err error
		switch {
		case allocated:
			err = l.readFile(index*l.objectSize+at, piece)
		case below:
			err = l.parent.read(index, at, piece)
		default:
			clear(piece)
		}
		if err != nil {
			return err
		}
		at = next
	}
	return nil
}

// visible sets in words a bit for each block of an object that a layer shows allocated,
// its own or from below. words are zero, and enough for an object.
func (l *layer) visible(index uint64, words []uint64) *bitmap {
	return l.visibleAbove(nil, index, words)
}

// visibleAbove is visible of the layers above one of the chain; nil: of all.
func (l *layer) visibleAbove(end *layer, index uint64, words []uint64) *bitmap {
	var covered [ObjectSizeMax / BlockSize / 64]uint64
	l.cover(end, index, words, covered[:len(words)])
	out := &bitmap{words: words}
	out.recount()
	return out
}

// cover looks at an object in the layers from l down to, and without, one of its chain or nil. It sets in
// data the blocks that l shows allocated in those, and in covered the ones that do not show through them.
func (l *layer) cover(end *layer, index uint64, data, covered []uint64) {
	for blocks := l.objectSize / BlockSize; l != end; l = l.parent {
		if o := l.objects.get(index); o != nil {
			for i := range data {
				if o.blocks != nil {
					data[i] |= o.blocks.words[i] &^ covered[i]
					covered[i] |= o.blocks.words[i]
				}
				if o.hidden != nil {
					covered[i] |= o.hidden.words[i]
				}
			}
		}
		shown := l.shownBlocks(index)
		for w := shown / 64; shown < blocks && w*64 < blocks; w++ {
			covered[w] |= mask(w, shown, blocks)
		}
		if shown == 0 {
			return
		}
	}
}

// above reports whether a layer is another, or stands on it.
func (l *layer) above(below *layer) bool {
	for l != nil && l != below {
		l = l.parent
	}
	return l != nil
}

// borrowedBlocks returns the blocks of an object that a layer shows from those below it and above end.
func (l *layer) borrowedBlocks(end *layer, index uint64) *bitmap {
	shown := l.visibleAbove(end, index, make([]uint64, len(l.objects.full.words)))
	if o := l.objects.get(index); o != nil {
		return shown.except(o.blocks, nil)
	}
	return shown
}

// borrowed returns how many bytes those are of all objects.
func (l *layer) borrowed(end *layer) (bytes uint64) {
	for index := uint64(0); index < l.objects.count && l.shownBlocks(index) > 0; index = l.after(index) {
		bytes += uint64(l.borrowedBlocks(end, index).count) * BlockSize
	}
	return bytes
}

// after returns the index behind one at which the next object may be that was changed in a layer
// or in one below that it shows; that of the end if there is none.
func (l *layer) after(index uint64) uint64 {
	next := l.objects.after(index)
	for l.shownBlocks(index+1) > 0 {
		l = l.parent
		if index+1 < l.objects.count {
			next = min(next, l.objects.after(index))
		}
	}
	return next
}
