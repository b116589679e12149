package store

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math"
	"slices"

	"tidemark/events"
)

// Use is a reason to retain a block. A block that has several counts for the first.
type Use int

// The uses.
const (
	ForImage Use = iota
	ForSnapshot
	ForMark
	ForRestorePoint // one without a name
	ForTrash
	uses
)

// Usage tells what the blocks of a store's layers are retained for.
type Usage struct {
	Layers   []LayerUsage
	Removals []Removal // only from [Store.UsageAndRemovals]
}

// LayerUsage is the bytes of one layer by use. Its files also hold blocks that nothing shows, until a merge frees them.
type LayerUsage struct {
	Files []string
	Bytes [uses]uint64
}

// Bytes sums one use over all layers.
func (u Usage) Bytes(use Use) (bytes uint64) {
	for _, l := range u.Layers {
		bytes += l.Bytes[use]
	}
	return bytes
}

// Removal is what removing one image with its snapshots, one snapshot, one mark or one image of the trash frees, once
// the layers are merged. Files that another directory shares free nothing.
type Removal struct {
	Use      Use
	Image    events.ImageID  // zero for a mark
	Name     string          // of the image, or of the mark
	Snapshot string          // empty but for a snapshot
	Removed  events.Position // where an image in the trash was removed
	// Clones counts the clones that prevent the removal, of a snapshot or of an image's snapshots.
	Clones int
	Bytes  uint64
}

// Folder returns the store's folder.
func (st *Store) Folder() string { return st.dir }

// Usage computes how many bytes of each layer are retained for images, snapshots, restore points and the trash. It
// works on a copy of the layers' bitmaps, which it takes in short steps, so that entries can be applied meanwhile.
// Blocks that an entry or a merge changes during that time may be counted wrongly.
func (st *Store) Usage(ctx context.Context) (Usage, error) {
	c, err := st.copyLayout(ctx)
	if err != nil {
		return Usage{}, err
	}
	return Usage{Layers: c.usage()}, nil
}

// UsageAndRemovals returns what [Store.Usage] does. It also computes, for each image, snapshot, named restore point and
// image in the trash, how many bytes its removal would free.
func (st *Store) UsageAndRemovals(ctx context.Context) (Usage, error) {
	c, err := st.copyLayout(ctx)
	if err != nil {
		return Usage{}, err
	}
	for _, l := range c.layers {
		l.shared = l.source.shared()
	}
	u := Usage{Layers: c.usage()}
	for _, r := range c.removals {
		if err := ctx.Err(); err != nil {
			return Usage{}, err
		}
		r.Bytes = c.freedBy(r.layers)
		u.Removals = append(u.Removals, r.Removal)
	}
	return u, nil
}

// layoutCopy is a private copy of a store's layers without their data, and of what references them.
type layoutCopy struct {
	layers   []*layerCopy // children before their parents
	removals []plannedRemoval
	merged   map[[2]*layerCopy]uint64 // caches mergedBlocks
}

// plannedRemoval lists the references to layers that a removal drops.
type plannedRemoval struct {
	Removal
	layers []*layerCopy
}

// layerCopy is one layer of a layoutCopy.
type layerCopy struct {
	source *layer
	parent *layerCopy
	tree   *layerTree

	full          *bitmap
	overlap, used uint64 // blocks
	objects       []objectBlocks
	refs          [uses]int
	shared        bool

	// The result of the last call of layerTree.prune.
	children int
	child    *layerCopy // one of them
}

// objectBlocks are the bitmaps of one object in one layer.
type objectBlocks struct {
	index          uint64
	blocks, hidden *bitmap
}

// layerTree is a layer without a parent and all its descendants, children before their parents.
type layerTree struct{ layers []*layerCopy }

// copiedObjects is how many objects are copied while entries wait: about a millisecond of work.
const copiedObjects = 8192

// copyLayout makes a private copy of the store's layers and of their bitmaps of blocks, without any data, for computing
// the use of space. It holds core.applying only for one short step at a time, so that entries are applied meanwhile.
func (st *Store) copyLayout(ctx context.Context) (*layoutCopy, error) {
	c, err := st.copyStructure()
	if err != nil {
		return nil, err
	}
	for _, l := range c.layers {
		if len(l.tree.layers) <= 1 {
			continue // a layer that stands alone is shown whole or not at all, so its bitmaps are not needed
		}
		for next, more := uint64(0), true; more; {
			if err := ctx.Err(); err != nil {
				return nil, err
			}
			st.core.applying.Lock()
			next, more = l.copyObjects(next)
			st.core.applying.Unlock()
		}
	}
	return c, nil
}

// copyObjects copies the bitmaps of up to copiedObjects objects from the real layer, beginning at the index first. If
// more is true, the next call must begin at next. The caller holds core.applying.
func (l *layerCopy) copyObjects(first uint64) (next uint64, more bool) {
	table := l.source.objects
	seen := 0
	table.each(first, func(index uint64, o *object) bool {
		if o.blocks != nil || o.hidden != nil {
			l.objects = append(l.objects, objectBlocks{index: index, blocks: table.copyOf(o.blocks), hidden: table.copyOf(o.hidden)})
		}
		seen++
		next = index + 1
		more = seen == copiedObjects
		return !more
	})
	return next, more
}

// copyStructure makes a private copy of the store's layers, with the links between them and the references to them, but
// without their objects. The layers are listed with children before their parents. Those that have the same lowest
// ancestor form one tree.
func (st *Store) copyStructure() (*layoutCopy, error) {
	st.core.applying.Lock()
	defer st.core.applying.Unlock()
	if err := st.core.usable(); errors.Is(err, ErrClosed) {
		return nil, err
	}

	c := &layoutCopy{merged: map[[2]*layerCopy]uint64{}}
	copies := make(map[*layer]*layerCopy, len(st.layers.byID))
	for _, id := range slices.Sorted(maps.Keys(st.layers.byID)) { // a parent is older than its children
		l := st.layers.byID[id]
		lc := &layerCopy{source: l, parent: copies[l.parent], full: l.objects.full, overlap: l.overlap / BlockSize, used: l.used}
		if lc.parent == nil {
			lc.tree = new(layerTree)
		} else {
			lc.tree = lc.parent.tree
		}
		copies[l] = lc
		c.layers = append(c.layers, lc)
	}
	slices.Reverse(c.layers)
	for _, l := range c.layers {
		l.tree.layers = append(l.tree.layers, l)
	}
	c.addReferences(st.catalogue, copies)
	return c, nil
}

// addReferences counts for each copied layer how many images, snapshots, restore points and trash entries reference it.
// It also lists in c.removals everything that a user could remove, with the references that this would drop. A removal
// that clones prevent drops none. copies maps the real layers to their copies. The caller holds core.applying.
func (c *layoutCopy) addReferences(cat *catalogue, copies map[*layer]*layerCopy) {
	refer := func(l *layer, use Use) []*layerCopy {
		copies[l].refs[use]++
		return []*layerCopy{copies[l]}
	}

	clones := cat.children()
	byName := func(a, b *Image) int { return cmp.Compare(a.names[0], b.names[0]) }
	for _, img := range slices.SortedFunc(maps.Values(cat.images), byName) {
		whole := plannedRemoval{
			Use: ForImage, Image: img.id, Name: img.names[0],
			layers: refer(img.active, ForImage),
		}
		var snapshots []plannedRemoval
		for _, s := range img.snapshots {
			one := plannedRemoval{
				Use: ForSnapshot, Image: img.id, Name: whole.Name, Snapshot: s.name, Clones: clones[s],
				layers: refer(s.layer, ForSnapshot),
			}
			if one.Clones > 0 { // it cannot be removed, so it frees nothing
				one.layers = nil
			}
			whole.Clones += one.Clones
			whole.layers = append(whole.layers, one.layers...)
			snapshots = append(snapshots, one)
		}
		if whole.Clones > 0 {
			whole.layers = nil
		}
		c.removals = append(c.removals, whole)
		c.removals = append(c.removals, snapshots...)
	}

	for _, point := range cat.restorePoints.points {
		mark := plannedRemoval{Use: ForMark, Name: point.Name}
		if point.Name == "" {
			mark.Use = ForRestorePoint
		}
		for _, id := range point.layers() {
			mark.layers = append(mark.layers, refer(cat.layers.byID[id], mark.Use)...)
		}
		if mark.Use == ForMark {
			c.removals = append(c.removals, mark)
		}
	}

	for _, t := range cat.trash.images {
		c.removals = append(c.removals, plannedRemoval{
			Use: ForTrash, Image: t.Image.ID, Name: t.Image.Name, Removed: t.At,
			layers: refer(t.Content.layer, ForTrash),
		})
	}
}

// usage returns for each layer how many of its bytes are retained for each [Use]: images, snapshots, named restore
// points, other restore points, and the trash. A block that several uses can read counts only for the first of them.
//
// It makes one pass for each use, from the uppermost layers down. On the way it tracks the coverage: the blocks of the
// next layer that the layers above have overwritten or hidden.
func (c *layoutCopy) usage() []LayerUsage {
	out := make([]LayerUsage, len(c.layers))
	counted := make([]uint64, len(c.layers)) // the blocks of each layer that the earlier uses show
	for i, l := range c.layers {
		out[i].Files = l.source.file.Names()
	}
	for use := range uses {
		if !slices.ContainsFunc(c.layers, func(l *layerCopy) bool { return l.refs[use] > 0 }) {
			continue
		}
		above := map[*layerCopy]*coverage{} // what all children of a layer cover
		for i, l := range c.layers {
			cov := above[l]
			delete(above, l)
			if slices.Max(l.refs[:use+1]) > 0 { // this use or an earlier one references the layer, and so shows all of it
				cov = newCoverage()
			}
			if cov == nil { // none of these uses shows the layer
				continue
			}
			shown := max(cov.shown(l), counted[i])
			out[i].Bytes[use] = (shown - counted[i]) * BlockSize
			counted[i] = shown
			if l.parent != nil {
				cov.add(l)
				above[l.parent] = cov.intersect(above[l.parent], l.full)
			}
		}
	}
	return out
}

// freedBy returns the bytes that are freed if one reference to each of the layers is dropped.
func (c *layoutCopy) freedBy(layers []*layerCopy) (bytes uint64) {
	dropped := map[*layerTree]map[*layerCopy]int{}
	for _, l := range layers {
		if dropped[l.tree] == nil {
			dropped[l.tree] = map[*layerCopy]int{}
		}
		dropped[l.tree][l]++
	}
	for tree, refs := range dropped {
		before := c.blocksAfterMerges(tree, nil)
		after := c.blocksAfterMerges(tree, refs)
		bytes += (before - min(after, before)) * BlockSize
	}
	return bytes
}

// blocksAfterMerges predicts how many blocks a tree of layers will take once compaction has ended. dropped says how
// many references to each layer are assumed to be removed first, and may be nil. Layers whose files another directory
// shares are not counted. Like [Compactor.mergeable], it merges a layer into its child if nothing references the layer
// and it has no other child.
func (c *layoutCopy) blocksAfterMerges(tree *layerTree, dropped map[*layerCopy]int) (blocks uint64) {
	referenced := func(l *layerCopy) bool {
		n := 0
		for _, refs := range l.refs {
			n += refs
		}
		return n > dropped[l]
	}
	mergesIntoChild := func(l *layerCopy) bool {
		if l == nil || l.children != 1 {
			return false
		}
		return !l.shared && !l.child.shared && !referenced(l)
	}

	tree.prune(referenced)
	for _, top := range tree.layers {
		isDropped := top.children == 0 && !referenced(top)
		if top.shared || mergesIntoChild(top) || isDropped {
			continue
		}
		bottom := top
		for mergesIntoChild(bottom.parent) {
			bottom = bottom.parent
		}
		blocks += c.mergedBlocks(top, bottom)
	}
	return blocks
}

// prune works out which layers of the tree would remain: those for which referenced is true, and their ancestors. It
// sets each layer's field children to the number of its remaining children, and its field child to one of them.
func (t *layerTree) prune(referenced func(*layerCopy) bool) {
	for _, l := range t.layers {
		l.children = 0
	}
	for _, l := range t.layers {
		if l.parent != nil && (l.children > 0 || referenced(l)) {
			l.parent.children++
			l.parent.child = l
		}
	}
}

// mergedBlocks returns how many blocks would remain if the layers from top down to bottom were merged into one. A block
// that an upper layer overwrites or hides does not count. Results are cached.
func (c *layoutCopy) mergedBlocks(top, bottom *layerCopy) uint64 {
	if top == bottom {
		return top.used
	}
	key := [2]*layerCopy{top, bottom}
	if blocks, known := c.merged[key]; known {
		return blocks
	}
	blocks := uint64(0)
	cov := newCoverage()
	for l := top; l != bottom.parent; l = l.parent {
		blocks += cov.shown(l)
		cov.add(l)
	}
	c.merged[key] = blocks
	return blocks
}

// coverage is the blocks of a layer that do not show through the layers above it.
type coverage struct {
	objects map[uint64]*bitmap // by index; the bitmaps are never modified
	end     uint64             // every block of the image from this one on is covered too
}

func newCoverage() *coverage { return &coverage{objects: map[uint64]*bitmap{}, end: math.MaxUint64} }

// of returns the blocks of an object that the upper layers have overwritten, hidden or cut off, or nil if there are
// none. full is the bitmap of all blocks of an object.
func (c *coverage) of(index uint64, full *bitmap) *bitmap {
	blocks := uint64(full.count)
	first := index * blocks
	switch {
	case c.end <= first:
		return full
	case c.end < first+blocks:
		beyond := &bitmap{words: make([]uint64, len(full.words))}
		beyond.set(c.end-first, blocks)
		return beyond.union(c.objects[index])
	}
	return c.objects[index]
}

// shown counts the blocks that the layer l stores and that still show through the layers above it. c holds the blocks
// that those layers have overwritten, hidden or cut off.
func (c *coverage) shown(l *layerCopy) (blocks uint64) {
	if len(c.objects) == 0 && c.end == math.MaxUint64 {
		return l.used
	}
	for _, o := range l.objects {
		switch covered := c.of(o.index, l.full); {
		case o.blocks == nil:
		case covered == nil:
			blocks += uint64(o.blocks.count)
		case covered.count < l.full.count:
			blocks += uint64(o.blocks.except(covered, nil).count)
		}
	}
	return blocks
}

// add adds to c the blocks of l's parent that cannot be read through l: those that l stores or hides, and all blocks
// from l.overlap on.
func (c *coverage) add(l *layerCopy) {
	c.end = min(c.end, l.overlap)
	for _, o := range l.objects {
		known := c.objects[o.index]
		onlyAllocated := o.blocks != nil && o.hidden == nil
		if onlyAllocated && (known == nil || o.blocks.count == l.full.count) { // the union equals o.blocks
			c.objects[o.index] = o.blocks
		} else {
			var fresh *bitmap // union modifies its receiver, so it begins with none
			c.objects[o.index] = fresh.union(known).union(o.blocks).union(o.hidden)
		}
	}
}

// intersect combines the coverages of two children of one layer, which are the blocks of that layer that cannot be read
// through each child. It returns the blocks that can be read through neither, or c if other is nil. full is the bitmap
// of all blocks of an object.
func (c *coverage) intersect(other *coverage, full *bitmap) *coverage {
	if other == nil {
		return c
	}
	both := &coverage{objects: map[uint64]*bitmap{}, end: max(c.end, other.end)}
	for _, objects := range []map[uint64]*bitmap{c.objects, other.objects} {
		for index := range objects {
			a, b := c.of(index, full), other.of(index, full)
			if a != nil && b != nil && both.objects[index] == nil {
				onlyInA := a.except(b, nil)
				both.objects[index] = a.except(onlyInA, nil)
			}
		}
	}
	return both
}
