package store

import "tidemark/events"

// In a layer, each block of an object is allocated (stored in the file), hidden (reads as zeroes), or neither. In the
// last case it shows the parent's block, if it is within the overlap. Beyond the overlap, or without a parent, it reads
// as zeroes.
//
//	active     [ A A . . h . | . . ]     A allocated  h hidden  . neither  | overlap
//	             |   |   |
//	parent     [ x A A . A A   A A ]
//	                   |
//	base       [ A x A A A A ]
//	shows        A A A A 0 A   0 0
//
// Walking a chain requires core.chain or core.applying.

// overlapBlocks returns how many leading blocks of an object are within the overlap, and so may show the parent.
func (l *layer) shownBlocks(index uint64) uint64 {
	base := index * l.objectSize
	if l.parent == nil || base >= l.overlap {
		return 0
	}
	return min(l.overlap-base, l.objectSize) / BlockSize
}

// showsParent reports whether a block shows data of a lower layer. o may be nil.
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

// readMixed reads from an object in which only some blocks are allocated or hidden.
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

// visible returns the blocks of an object that show data, from this layer or a lower one. The result uses words, which
// must be zero and large enough for an object.
func (l *layer) visible(index uint64, words []uint64) *bitmap {
	return l.visibleAbove(nil, index, words)
}

// visibleAbove is visible for only the layers above end, or for all if end is nil.
func (l *layer) visibleAbove(end *layer, index uint64, words []uint64) *bitmap {
	var covered [ObjectSizeMax / BlockSize / 64]uint64
	l.cover(end, index, words, covered[:len(words)])
	out := &bitmap{words: words}
	out.recount()
	return out
}

// cover examines an object in the layers from l down to end, exclusive; end may be nil. It sets in data the blocks that
// show data of those layers, and in covered the blocks through which nothing lower shows.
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

// above reports whether l is the other layer or one of its descendants.
func (l *layer) above(below *layer) bool {
	for l != nil && l != below {
		l = l.parent
	}
	return l != nil
}

// borrowedBlocks returns the blocks of an object that l shows from its ancestors above end.
func (l *layer) borrowedBlocks(end *layer, index uint64) *bitmap {
	shown := l.visibleAbove(end, index, make([]uint64, len(l.objects.full.words)))
	if o := l.objects.get(index); o != nil {
		return shown.except(o.blocks, nil)
	}
	return shown
}

// borrowed returns the total size of borrowedBlocks over all objects, in bytes.
func (l *layer) borrowed(end *layer) (bytes uint64) {
	for index := uint64(0); index < l.objects.count && l.shownBlocks(index) > 0; index = l.after(index) {
		bytes += uint64(l.borrowedBlocks(end, index).count) * BlockSize
	}
	return bytes
}

// after returns the next index at which an object may have been changed, in l or in a visible ancestor. It returns the
// object count if there is none.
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
