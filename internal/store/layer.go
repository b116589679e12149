package store

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strconv"

	"tidemark/events"
	"tidemark/internal/base/vfs"
)

// layer is one data file with the table of its objects, on top of an optional parent. Entries write only to an image's
// active layer. Blocks that a layer lacks are read from its parent.
//
// A byte of the image is stored at the same offset of the file. The bitmap is authoritative: an unallocated block is
// never read, and the file may hold anything there (left by a crash, or not punched yet). So a write that covers such a
// block in part also writes the block's previous content around it. An allocated block is in the file in full. The last
// block of an image holds zeroes after the image's end.
type layer struct {
	id         LayerID
	number     uint32         // of its file
	owner      events.ImageID // the image that it was created for
	objectSize uint64
	file       *vfs.Large
	zeroes     []byte // one block of zeroes, never written
	bad        *damageRecord

	// Changing these fields requires core.chain and, in an active layer, all stripes of its image.
	parent   *layer
	size     uint64          // bytes, of the image or snapshot that it holds
	overlap  uint64          // bytes of the parent that show through, in whole blocks; never grows
	floor    events.Position // version of objects that are not touched here; 0: the parent's
	floorEnd uint64          // offset at which the floor stops applying
	objects  *table

	// Guarded by core.applying.
	used     uint64     // blocks allocated
	filled   uint64     // objects that have blocks
	records  uint64     // objects that the metadata hold
	changed  []uint64   // indices of dirty objects; may include some that are clean again
	gone     []uint64   // indices of recorded objects that were dropped
	unsynced bool       // the file changed since it was last synced
	layout   vfs.Layout // of the file, as recorded in the metadata
	stale    bool       // its own record differs from the metadata
	recorded bool       // the metadata hold a record of it
	buffer   []byte     // one block, allocated on first use
	stuck    bool       // compaction skips it after a permanent error: see handleStepError
	pulled   uint64     // objects before this index are completely pulled: see pullStep
	plan     pullPlan   // see admitPull
}

// pullPlan is the state of compaction's pull into a layer.
type pullPlan struct {
	bytes           uint64 // upper bound of the space needed
	measured, begun bool
}

func layerPath(dir string, number uint32) string {
	return filepath.Join(dir, layersFolder, strconv.FormatUint(uint64(number), 10)+layerSuffix)
}

// shared reports whether another directory may use the layer's file, which must then be neither written nor punched. It
// relies on the file's link count, which unlike a record cannot be out of date.
func (l *layer) shared() bool {
	linked, err := l.file.Linked()
	return linked || err != nil
}

func (l *layer) readFile(off uint64, p []byte) error {
	n, err := l.file.ReadAt(p, int64(off))
	switch {
	case n == len(p):
		return nil
	case errors.Is(err, io.EOF):
		err = corrupt("layer %d ends at byte %d, inside of allocated blocks", l.id, off+uint64(n))
	default:
		err = fmt.Errorf("read %d bytes at %d of layer %d: %w", len(p), off, l.id, err)
	}
	if from := off % l.objectSize; isUnreadable(err) {
		l.bad.found(l, off/l.objectSize, l.objects.bitmapOf(BlockRange(from/BlockSize, blockEnd(from+uint64(len(p)))/BlockSize)), 0, err)
	}
	return err
}

func (l *layer) writeFile(off uint64, p []byte) error {
	if _, err := l.file.WriteAt(p, int64(off)); err != nil {
		return fmt.Errorf("write %d bytes at %d of layer %d: %w", len(p), off, l.id, err)
	}
	return nil
}

// write writes consecutive pieces of data to bytes [from, to) of an object. The stripe is held for writing, as for zero
// and discard.
func (l *layer) write(o *object, index, from, to uint64, pieces [][]byte) error {
	first, last := from/BlockSize, (to-1)/BlockSize
	l.unsynced = true
	headDone := false
	if pad := from % BlockSize; pad != 0 && !o.blocks.has(first) {
		if err := l.fill(o, index, first, pad, 0); err != nil {
			return err
		}
		headDone = first == last && l.showsParent(o, index, first) // fill has written the whole block
	}
	if pad := (last+1)*BlockSize - to; pad != 0 && !headDone && !o.blocks.has(last) {
		if err := l.fill(o, index, last, 0, pad); err != nil {
			return err
		}
	}
	if err := l.writePieces(index*l.objectSize+from, to-from, pieces); err != nil {
		return err
	}
	l.allocate(o, first, last+1)
	return nil
}

func (l *layer) writePieces(off, length uint64, pieces [][]byte) error {
	if len(pieces) == 1 {
		return l.writeFile(off, pieces[0])
	}
	if err := l.file.WriteVector(pieces, int64(off)); err != nil {
		return fmt.Errorf("write %d bytes at %d of layer %d: %w", length, off, l.id, err)
	}
	return nil
}

// fill prepares a block that is about to be allocated and partly written. It copies in the parent's data if the block
// shows any, and otherwise zeroes its first head or last tail bytes.
func (l *layer) fill(o *object, index, block, head, tail uint64) error {
	at := index*l.objectSize + block*BlockSize
	if l.showsParent(o, index, block) {
		if l.buffer == nil {
			l.buffer = make([]byte, BlockSize)
		}
		if err := l.parent.read(index, block*BlockSize, l.buffer); err != nil {
			return err
		}
		return l.writeFile(at, l.buffer)
	}
	if head > 0 {
		return l.writeFile(at, l.zeroes[:head])
	}
	return l.writeFile(at+BlockSize-tail, l.zeroes[:tail])
}

// zero makes bytes [from, to) of an object read as zeroes and allocates their blocks.
func (l *layer) zero(o *object, index, from, to uint64) error {
	base := index * l.objectSize
	first, last := from/BlockSize, (to-1)/BlockSize
	l.unsynced = true
	head, tail := from%BlockSize != 0, to%BlockSize != 0
	if head && l.showsParent(o, index, first) {
		if err := l.fill(o, index, first, 0, 0); err != nil {
			return err
		}
	} else if !o.blocks.has(first) {
		from = first * BlockSize
	}
	if tail && l.showsParent(o, index, last) {
		if !head || first != last {
			if err := l.fill(o, index, last, 0, 0); err != nil {
				return err
			}
		}
	} else if !o.blocks.has(last) {
		to = (last + 1) * BlockSize
	}
	if err := l.file.ZeroRange(int64(base+from), int64(to-from)); err != nil {
		return fmt.Errorf("zero %d bytes at %d of layer %d: %w", to-from, base+from, l.id, err)
	}
	l.allocate(o, first, last+1)
	return nil
}

// discard frees the whole blocks of bytes [from, to) of an object, hides the parent's data there, and zeroes the
// partial blocks at the ends. It does not punch the file.
func (l *layer) discard(o *object, index, from, to uint64) error {
	first, end := (from+BlockSize-1)/BlockSize, to/BlockSize
	if from%BlockSize != 0 {
		if err := l.zeroPart(o, index, from, min(to, first*BlockSize)); err != nil {
			return err
		}
	}
	if to%BlockSize != 0 && end >= first {
		if err := l.zeroPart(o, index, end*BlockSize, to); err != nil {
			return err
		}
	}
	if first < end {
		l.free(o, first, end)
		if shown := l.overlapBlocks(index); first < shown {
			l.objects.hide(o, first, min(end, shown))
		}
	}
	return nil
}

// zeroPart zeroes a part of one block, unless that reads as zeroes anyway.
func (l *layer) zeroPart(o *object, index, from, to uint64) error {
	block := from / BlockSize
	if !o.blocks.has(block) {
		if !l.showsParent(o, index, block) {
			return nil
		}
		if err := l.fill(o, index, block, 0, 0); err != nil {
			return err
		}
		l.allocate(o, block, block+1)
	}
	l.unsynced = true
	return l.writeFile(index*l.objectSize+from, l.zeroes[:to-from])
}

// punch releases the disk space of a range of the file.
func (l *layer) punch(from, to uint64) error {
	if from >= to {
		return nil
	}
	l.unsynced = true
	if err := l.file.PunchHole(int64(from), int64(to-from)); err != nil {
		return fmt.Errorf("punch %d bytes at %d of layer %d: %w", to-from, from, l.id, err)
	}
	return nil
}

func (l *layer) allocate(o *object, from, to uint64) {
	if o.blocks == nil {
		l.filled++
	}
	l.used += uint64(l.objects.set(o, from, to))
}

func (l *layer) free(o *object, from, to uint64) {
	if o.blocks == nil {
		return
	}
	l.used -= uint64(l.objects.clear(o, from, to))
	if o.blocks == nil {
		l.filled--
	}
}

// replace gives an object new bitmaps, and takes ownership of them.
func (l *layer) replace(o *object, blocks, hidden *bitmap) {
	l.free(o, 0, uint64(l.objects.full.count))
	o.blocks, o.hidden = l.objects.compact(blocks), l.objects.compact(hidden)
	if o.blocks != nil {
		l.filled++
		l.used += uint64(blocks.count)
	}
}

// forget takes an object out of the layer, as if it had never been touched.
func (l *layer) forget(o *object, index uint64) {
	l.free(o, 0, uint64(l.objects.full.count))
	if o.flags&recorded != 0 {
		l.gone = append(l.gone, index)
	}
	*o = object{}
}

// touch marks an object for the next checkpoint, and all of it for writeback.
func (l *layer) touch(o *object, index uint64) { l.touchWritten(o, index, l.objectSize) }

// touchWritten is touch for a caller that knows the load of its writes.
func (l *layer) touchWritten(o *object, index, load uint64) {
	o.unwritten = uint32(min(uint64(o.unwritten)+load, l.objectSize))
	if o.flags&dirty == 0 {
		o.flags |= dirty
		l.changed = append(l.changed, index)
	}
}

// drop forgets the objects from index first on, and returns how many of them were flagged missing. All stripes are
// held.
func (l *layer) drop(first uint64) (lost int) {
	l.objects.each(first, func(index uint64, o *object) bool {
		if o.flags&missing != 0 {
			lost++
		}
		l.forget(o, index)
		return true
	})
	return lost
}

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
func (l *layer) overlapBlocks(index uint64) uint64 {
	base := index * l.objectSize
	if l.parent == nil || base >= l.overlap {
		return 0
	}
	return min(l.overlap-base, l.objectSize) / BlockSize
}

// showsParent reports whether a block shows data of a lower layer. o may be nil.
func (l *layer) showsParent(o *object, index, block uint64) bool {
	for block < l.overlapBlocks(index) {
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

// version returns an object's version: that of the first layer, from this one down, that has changed the object or has
// a floor for it. It returns zero if there is none.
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

// read fills p with an object's content, starting at offset from in the object. It reads through to the ancestors.
func (l *layer) read(index, from uint64, p []byte) error {
	for {
		o := l.objects.get(index)
		switch {
		case o != nil && o.blocks != nil && o.blocks == l.objects.full:
			return l.readFile(index*l.objectSize+from, p)
		case o != nil && (o.blocks != nil || o.hidden != nil):
			return l.readMixed(o, index, from, p)
		}
		shown := l.overlapBlocks(index) * BlockSize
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
	shown := l.overlapBlocks(index)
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

// cover examines an object in the layers from l down to end, exclusive; end may be nil. In data it sets the blocks that
// are read from those layers, and in covered the blocks through which nothing lower shows.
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
		shown := l.overlapBlocks(index)
		for w := shown / 64; shown < blocks && w*64 < blocks; w++ {
			covered[w] |= mask(w, shown, blocks)
		}
		if shown == 0 {
			return
		}
	}
}

// isAtOrAbove reports whether l is other or one of its descendants.
func (l *layer) isAtOrAbove(other *layer) bool {
	for l != nil && l != other {
		l = l.parent
	}
	return l != nil
}

// inheritedBlocks returns the blocks of an object that l reads from its ancestors above end, or from any if end is nil.
func (l *layer) inheritedBlocks(end *layer, index uint64) *bitmap {
	shown := l.visibleAbove(end, index, make([]uint64, len(l.objects.full.words)))
	if o := l.objects.get(index); o != nil {
		return shown.except(o.blocks, nil)
	}
	return shown
}

// inheritedBytes returns the total size of inheritedBlocks over all objects.
func (l *layer) inheritedBytes(end *layer) (bytes uint64) {
	for index := uint64(0); index < l.objects.count && l.overlapBlocks(index) > 0; index = l.nextIndex(index) {
		bytes += uint64(l.inheritedBlocks(end, index).count) * BlockSize
	}
	return bytes
}

// nextIndex returns the next index after index at which an object may have been changed, in l or in a visible ancestor.
// It returns the object count if there is none.
func (l *layer) nextIndex(index uint64) uint64 {
	next := l.objects.nextIndex(index)
	for l.overlapBlocks(index+1) > 0 {
		l = l.parent
		if index+1 < l.objects.count {
			next = min(next, l.objects.nextIndex(index))
		}
	}
	return next
}
