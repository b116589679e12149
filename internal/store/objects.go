package store

import (
	"fmt"
	"math/bits"
	"slices"
	"sync/atomic"

	"tidemark/events"
	"tidemark/internal/proto/geometry"
)

// Limits of images. A block is the unit of allocation and of atomic reads.
const (
	BlockSize         = 4 << 10 // bytes
	ObjectSizeDefault = geometry.ObjectSizeDefault
	ObjectSizeMax     = geometry.ObjectSizeMax
	ObjectsMax        = geometry.ObjectsMax
)

// Objects returns the index of the first object that a range touches, and how many it touches. An entry lists the
// versions of these objects in this order. length must be at least 1, and offset+length must not overflow.
func Objects(offset, length, objectSize uint64) (first, count uint64) {
	first = offset / objectSize
	return first, (offset+length-1)/objectSize - first + 1
}

// Boundary returns the object that contains the new end when an image is resized from one size to a smaller one. The
// resize entry's position becomes that object's version, whether it holds data or not. Objects wholly beyond the new
// end are dropped, and their versions become zero. ok is false if the image grows, or if the new end is between two
// objects.
func Boundary(from, to, objectSize uint64) (index uint64, ok bool) {
	return to / objectSize, to < from && to%objectSize != 0
}

// object is the state of one object in a layer.
type object struct {
	version  events.Position // of the last entry that changed it; 0: never
	blocks   *bitmap         // allocated; nil: none
	hidden   *bitmap         // unallocated blocks that read as zeroes instead of the parent's data; nil: none
	unproven *bitmap         // allocated blocks that are not bad if they fail their checksums; nil: none
	// provisional has other allocated blocks, whose checksums are provisional. It only lets a scrub and the totals find
	// them without reading: the checksum decides.
	provisional *bitmap
	flags       objectFlags
	// unwritten is the load of the changes since the last writeback; see writeLoad.
	unwritten uint32
}

type objectFlags uint8

const (
	// dirty: differs from its record in the metadata.
	dirty objectFlags = 1 << iota
	// recorded: the metadata hold a record of it.
	recorded
	// missing: while catching up after a first sync, an entry expected content that was never installed, because the
	// source had dropped the object by then. The entry was skipped, so the object must be dropped before catching up ends.
	missing
)

// A table is a radix tree: its groups have pages, and those have objects.
const (
	objectsPerPage  = fanOut
	objectsPerGroup = fanOut * objectsPerPage
)

type (
	page  = branch[object]
	group = branch[page]
)

// table holds the objects of a layer that were touched, and takes memory only for those. Adding or removing an object,
// or replacing the table, requires core.applying. An object never moves, and is protected by its stripe.
type table struct {
	full   *bitmap // shared by all objects that have every block
	groups []atomic.Pointer[group]
	count  uint64
}

func newTable(count, blocksPerObject uint64) *table {
	return &table{full: fullBitmap(blocksPerObject), groups: newGroups(count), count: count}
}

func newGroups(count uint64) []atomic.Pointer[group] {
	return make([]atomic.Pointer[group], (count+objectsPerGroup-1)/objectsPerGroup)
}

// resized returns a table for another object count that shares the pages. Before shrinking, the caller must have
// forgotten the excess objects.
func (t *table) resized(count uint64) *table {
	out := &table{full: t.full, groups: newGroups(count), count: count}
	for i := range min(len(out.groups), len(t.groups)) {
		out.groups[i].Store(t.groups[i].Load())
	}
	return out
}

// get returns an object, or nil if the table lacks it. An object whose first change is under way, or has failed, has
// version zero.
func (t *table) get(index uint64) *object {
	if index >= t.count {
		return nil
	}
	g := t.groups[index/objectsPerGroup].Load()
	return g.child(index / objectsPerPage).child(index) // a nil branch has no children
}

// version returns an object's version, 0 when it was never touched.
func (t *table) version(index uint64) events.Position {
	if o := t.get(index); o != nil {
		return o.version
	}
	return 0
}

// isMissing reports whether an object is marked as missing.
func (t *table) isMissing(index uint64) bool {
	o := t.get(index)
	return o != nil && o.flags&missing != 0
}

// any reports whether the table has an object that was touched.
func (t *table) any() (found bool) {
	t.each(0, func(_ uint64, o *object) bool {
		found = o.version != 0
		return !found
	})
	return found
}

// seek returns the first object that the table has among the indices [index, end), and its index. It returns nil and
// end if there is none. end must be at most t.count.
func (t *table) seek(index, end uint64) (*object, uint64) {
	for index < end {
		g := t.groups[index/objectsPerGroup].Load()
		p, skippedPages := g.seek(index / objectsPerPage)
		if skippedPages > 0 {
			index = (index/objectsPerPage + skippedPages) * objectsPerPage
			continue
		}
		o, skippedObjects := p.seek(index)
		index += skippedObjects
		if o != nil && index < end {
			return o, index
		}
	}
	return nil, end
}

// nextIndex returns the index of the table's next object after index. It searches only to the end of the current group
// of objectsPerGroup indices, and returns that end, or t.count, if it finds none. So there may be no object at the
// result. The search is bounded because a walk over an image repeats it in every layer at each step.
func (t *table) nextIndex(index uint64) uint64 {
	if index >= t.count {
		return t.count
	}
	groupEnd := (index/objectsPerGroup + 1) * objectsPerGroup
	_, next := t.seek(index+1, min(t.count, groupEnd))
	return next
}

// each calls f with every object from index first on, until f returns false. f may remove the object.
func (t *table) each(first uint64, f func(index uint64, o *object) bool) {
	o, index := t.seek(first, t.count)
	for o != nil && f(index, o) {
		o, index = t.seek(index+1, t.count)
	}
}

// ensure returns an object, and adds it if necessary. index must be below count.
func (t *table) ensure(index uint64) *object {
	pageSlot := ensureChild(&t.groups[index/objectsPerGroup], index/objectsPerPage)
	return ensureChild(pageSlot, index).Load()
}

// remove removes an object, which must exist, and the page and the group that this leaves empty.
func (t *table) remove(index uint64) {
	root := &t.groups[index/objectsPerGroup]
	g := root.Load()
	if pageEmpty := g.child(index / objectsPerPage).removeChild(index); !pageEmpty {
		return
	}
	if groupEmpty := g.removeChild(index / objectsPerPage); groupEmpty {
		root.Store(nil)
	}
}

// set marks blocks [from, to) allocated and returns how many were not before.
func (t *table) set(o *object, from, to uint64) (added int) {
	o.blocks, added = t.with(o.blocks, from, to)
	if o.hidden != nil {
		o.hidden, _ = t.without(o.hidden, from, to)
	}
	return added
}

// clear marks blocks [from, to) free and returns how many were not before.
func (t *table) clear(o *object, from, to uint64) (removed int) {
	o.blocks, removed = t.without(o.blocks, from, to)
	return removed
}

// hide marks blocks [from, to), which must be unallocated, as hidden.
func (t *table) hide(o *object, from, to uint64) { o.hidden, _ = t.with(o.hidden, from, to) }

// with returns the bitmap b with blocks [from, to) set, and how many of them were not set before. It may modify b. An
// empty bitmap is nil, and a full one is the shared t.full, which is never modified.
func (t *table) with(b *bitmap, from, to uint64) (out *bitmap, added int) {
	if b == t.full {
		return b, 0
	}
	if b == nil {
		if to-from == uint64(t.full.count) {
			return t.full, t.full.count
		}
		b = &bitmap{words: make([]uint64, len(t.full.words))}
	}
	added = b.set(from, to)
	if b.count == t.full.count {
		return t.full, added
	}
	return b, added
}

// only returns the bitmap of one block.
func (t *table) only(block uint64) *bitmap {
	b, _ := t.with(nil, block, block+1)
	return b
}

// without returns the bitmap b with blocks [from, to) cleared, and how many of them were set before. It may modify b.
// An empty bitmap is nil, and a full one is the shared t.full, which is never modified.
func (t *table) without(b *bitmap, from, to uint64) (out *bitmap, removed int) {
	if b == nil {
		return nil, 0
	}
	if b == t.full {
		if to-from == uint64(t.full.count) {
			return nil, t.full.count
		}
		b = t.full.clone()
	}
	removed = b.clear(from, to)
	if b.count == 0 {
		return nil, removed
	}
	return b, removed
}

// compact returns a bitmap, which may be nil, in the table's compact form: nil if it is empty, and t.full if it is
// full.
func (t *table) compact(b *bitmap) *bitmap {
	switch {
	case b == nil || b.count == 0:
		return nil
	case b.count == t.full.count:
		return t.full
	}
	return b
}

// copyOf copies a bitmap, which may be nil, from another table with the same object size.
func (t *table) copyOf(b *bitmap) *bitmap {
	if compact := t.compact(b); compact == nil || compact == t.full {
		return compact
	}
	return b.clone()
}

// objectName names an object in an error.
func objectName(image events.ImageID, index uint64) string {
	return fmt.Sprintf("object %d of image %d", index, image)
}

// blockEnd rounds bytes up to whole blocks.
func blockEnd(size uint64) uint64 { return (size + BlockSize - 1) / BlockSize * BlockSize }

func objectCount(size, objectSize uint64) uint64 { return (size + objectSize - 1) / objectSize }

// bitmap is a set of an object's blocks: the allocated, the hidden or the unproven ones.
type bitmap struct {
	count int // bits set
	words []uint64
}

func wordsFor(blocks uint64) uint64 { return (blocks + 63) / 64 }

func fullBitmap(blocks uint64) *bitmap {
	b := &bitmap{words: make([]uint64, wordsFor(blocks))}
	b.set(0, blocks)
	return b
}

func (b *bitmap) clone() *bitmap { return &bitmap{b.count, slices.Clone(b.words)} }

// mask returns the bits of word w that lie in [from, to).
func mask(w, from, to uint64) uint64 {
	lo := max(from, w*64) - w*64
	hi := min(to, w*64+64) - w*64
	return ^uint64(0) >> (64 - (hi - lo)) << lo
}

// set sets blocks [from, to), and returns how many were clear before.
func (b *bitmap) set(from, to uint64) (added int) {
	for w := from / 64; w*64 < to; w++ {
		m := mask(w, from, to)
		added += bits.OnesCount64(m &^ b.words[w])
		b.words[w] |= m
	}
	b.count += added
	return added
}

// clear clears blocks [from, to), and returns how many were set before.
func (b *bitmap) clear(from, to uint64) (removed int) {
	for w := from / 64; w*64 < to; w++ {
		m := mask(w, from, to)
		removed += bits.OnesCount64(m & b.words[w])
		b.words[w] &^= m
	}
	b.count -= removed
	return removed
}

// recount updates count after words were modified directly.
func (b *bitmap) recount() {
	b.count = 0
	for _, w := range b.words {
		b.count += bits.OnesCount64(w)
	}
}

// has reports whether a block is set. A nil bitmap has none.
func (b *bitmap) has(block uint64) bool {
	return b != nil && b.words[block/64]>>(block%64)&1 == 1
}

// run reports whether block from is set, and returns the end of the run of blocks in the same state, at most limit. A
// nil bitmap is empty. from is below limit.
func (b *bitmap) run(from, limit uint64) (allocated bool, end uint64) {
	if b == nil {
		return false, limit
	}
	allocated = b.has(from)
	for at := from; at < limit; at = (at/64 + 1) * 64 {
		// Find the first block from at on that is in the other state, as the lowest set bit of word.
		word := b.words[at/64] >> (at % 64)
		if allocated {
			word = ^word
			if at%64 != 0 { // the zeroes that were shifted in are not blocks
				word &= ^uint64(0) >> (at % 64)
			}
		}
		if word != 0 {
			return allocated, min(limit, at+uint64(bits.TrailingZeros64(word)))
		}
	}
	return allocated, limit
}

// checkedBitmap wraps words in a bitmap. It returns nil if their number differs from full's, or if they set a block
// that full lacks.
func checkedBitmap(words []uint64, full *bitmap) *bitmap {
	if len(words) != len(full.words) {
		return nil
	}
	b := &bitmap{words: words}
	for i, w := range words {
		if w&^full.words[i] != 0 {
			return nil
		}
		b.count += bits.OnesCount64(w)
	}
	return b
}

// intersects reports whether two bitmaps, which may be nil, have a block in common.
func (b *bitmap) intersects(o *bitmap) bool {
	if b == nil || o == nil {
		return false
	}
	for i, w := range b.words {
		if w&o.words[i] != 0 {
			return true
		}
	}
	return false
}

// runs calls f with each run of blocks that are set, below limit. A nil bitmap has none.
func (b *bitmap) runs(limit uint64, f func(from, to uint64) error) error {
	for at := uint64(0); at < limit; {
		set, end := b.run(at, limit)
		if set {
			if err := f(at, end); err != nil {
				return err
			}
		}
		at = end
	}
	return nil
}

// ranges yields each run of blocks that are set. A nil bitmap has none.
func (b *bitmap) ranges(yield func(from, to uint64) bool) {
	if b == nil {
		return
	}
	limit := uint64(64 * len(b.words))
	for at := uint64(0); at < limit; {
		set, end := b.run(at, limit)
		if set && !yield(at, end) {
			return
		}
		at = end
	}
}

// except returns the blocks of a bitmap that are in neither of two others. Any may be nil.
func (b *bitmap) except(x, y *bitmap) *bitmap {
	if b == nil {
		return nil
	}
	out := &bitmap{words: slices.Clone(b.words)}
	for i := range out.words {
		for _, o := range []*bitmap{x, y} {
			if o != nil {
				out.words[i] &^= o.words[i]
			}
		}
	}
	out.recount()
	return out
}

// union returns the blocks of two bitmaps, either of which may be nil. It modifies b.
func (b *bitmap) union(o *bitmap) *bitmap {
	switch {
	case o == nil:
		return b
	case b == nil:
		return o.clone()
	}
	for i, w := range o.words {
		b.words[i] |= w
	}
	b.recount()
	return b
}

// keepFirst clears all but the first n blocks that are set. It returns true if there was nothing to clear.
func (b *bitmap) keepFirst(n uint64) bool {
	if uint64(b.count) <= n {
		return true
	}
	for i := range b.words {
		for uint64(bits.OnesCount64(b.words[i])) > n {
			b.words[i] &^= 1 << (bits.Len64(b.words[i]) - 1) // the highest set bit
		}
		n -= uint64(bits.OnesCount64(b.words[i]))
	}
	b.recount()
	return false
}
