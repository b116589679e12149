package store

import (
	"cmp"
	"slices"

	"tidemark/events"
)

// holderTree is a store's layers as seen from below: the children of each, and what references it. It is built on
// demand, so that a question about one layer does not cost a pass over all snapshots. Using it requires core.applying.
type holderTree struct {
	holders  map[*layer]holder // of the referenced layers
	children map[*layer][]*layer
	groups   []mergeGroup // by the number of their top
}

// holderKind is what references a layer. Where several show a block, the first kind is its best name between copies:
// a snapshot never changes, and other copies may lack a restore point or the trash.
type holderKind uint8

const (
	heldBySnapshot holderKind = iota
	heldByImage
	heldByRestorePoint
	heldByTrash
)

// holder is what references a layer.
type holder struct {
	layer    *layer
	kind     holderKind
	image    *Image    // nil for a restore point of a removed image
	snapshot *Snapshot // for heldBySnapshot
	intact   bool      // it has the content that its versions stand for: see [Quarantine]
}

func (h holder) view() View {
	switch h.kind {
	case heldBySnapshot:
		return View{Image: h.image.id, Snapshot: h.snapshot.id}
	case heldByImage:
		return View{Image: h.image.id}
	case heldByRestorePoint, heldByTrash:
	}
	return View{}
}

func (h holder) imageName() string {
	if h.image == nil || len(h.image.names) == 0 {
		return ""
	}
	return h.image.names[0]
}

func (h holder) name() string {
	if h.kind == heldBySnapshot {
		return h.imageName() + "@" + h.snapshot.name
	}
	return h.imageName()
}

// mergeGroup is layers that compaction may merge into one, from the top down. The result has the top's number.
type mergeGroup []*layer

// newHolderTree builds an index of a store's layers. It records the children of each layer, and its holder: the image,
// snapshot, restore point or trash entry that references it. It also divides the layers into the groups that compaction
// may merge into one. A layer joins its child's group if it has no holder and only that one child. The caller holds
// core.applying.
func newHolderTree(cat *catalogue) *holderTree {
	layers := cat.layers.byID
	t := &holderTree{holders: make(map[*layer]holder, len(layers)), children: make(map[*layer][]*layer, len(layers))}
	t.addHolders(cat)
	for _, l := range layers {
		t.children[l.parent] = append(t.children[l.parent], l)
	}

	mergesIntoChild := func(l *layer) bool {
		_, held := t.holders[l]
		return l != nil && !held && len(t.children[l]) == 1
	}
	for _, top := range layers {
		if mergesIntoChild(top) {
			continue
		}
		group := mergeGroup{top}
		for l := top.parent; mergesIntoChild(l); l = l.parent {
			group = append(group, l)
		}
		t.groups = append(t.groups, group)
	}
	slices.SortFunc(t.groups, func(a, b mergeGroup) int { return cmp.Compare(a[0].id, b[0].id) })
	return t
}

// addHolders records for each referenced layer what references it: a trash entry, a restore point, an image or a
// snapshot. A layer has only one holder, and a later kind in this list replaces an earlier one. The later kinds are
// better for naming a block to another copy: that copy may lack the trash or a restore point, and a snapshot never
// changes.
func (t *holderTree) addHolders(cat *catalogue) {
	for _, gone := range cat.trash.images {
		l := gone.Content.layer
		t.holders[l] = holder{layer: l, kind: heldByTrash, image: gone.Content.image, intact: true}
	}
	partial := make(map[LayerID]bool)
	for _, point := range cat.restorePoints.points {
		if point.Partial {
			for _, id := range point.layers() {
				partial[id] = true
			}
		}
	}
	for id := range cat.restorePoints.layerRefs {
		l := cat.layers.byID[id]
		t.holders[l] = holder{layer: l, kind: heldByRestorePoint, image: cat.images[l.owner], intact: !partial[id]}
	}
	for _, img := range cat.images {
		t.holders[img.active] = holder{layer: img.active, kind: heldByImage, image: img, intact: img.quarantine == nil}
	}
	for _, s := range cat.snapshots {
		t.holders[s.layer] = holder{layer: s.layer, kind: heldBySnapshot, image: s.image, snapshot: s, intact: !s.lacksContent()}
	}
}

// visit finds what can read some blocks of an object, which the layer l stores or shows. It walks from l up through its
// descendants, and drops the blocks that each of them overwrites or hides. For each layer that has a holder (an image,
// a snapshot, a restore point or a trash entry), it calls f with the blocks that are left. It continues above that
// layer only if f returns true.
func (t *holderTree) visit(l *layer, index uint64, blocks BlockSet, f func(h holder, blocks BlockSet) (above bool)) {
	if blocks == nil {
		return
	}
	if h, held := t.holders[l]; held && !f(h, blocks) {
		return
	}
	for _, child := range t.children[l] {
		t.visit(child, index, child.showsOfParent(index, blocks), f)
	}
}

// shown returns those of an object's stored blocks that can be read through an image, a snapshot, a restore point or
// the trash. The other blocks may hold anything, because an interrupted merge may have overwritten them: see moveDown.
func (t *holderTree) shown(at storedObject) (shown BlockSet) {
	t.visit(at.layer, at.index, at.allocated(), func(_ holder, blocks BlockSet) bool {
		shown = shown.Union(blocks)
		return false
	})
	return shown
}

// shownIntact returns those of an object's stored blocks that can be read through an image, a snapshot, a restore point
// or the trash. It omits the blocks that only quarantined content shows, because those may hold parts of entries that
// were never applied.
func (t *holderTree) shownIntact(at storedObject) (shown BlockSet) {
	t.visit(at.layer, at.index, at.allocated(), func(h holder, blocks BlockSet) bool {
		if h.intact {
			shown = shown.Union(blocks)
		}
		return !h.intact
	})
	return shown
}

// allocated returns the blocks that the layer stores.
func (at storedObject) allocated() BlockSet {
	if o := at.layer.objects.get(at.index); o != nil {
		return o.blocks.blockSet()
	}
	return nil
}

// showsOfParent returns which of the given blocks of its parent show through the layer. The result may alias blocks.
func (l *layer) showsOfParent(index uint64, blocks BlockSet) BlockSet {
	if overlap := l.overlapBlocks(index); overlap < l.objectSize/BlockSize {
		blocks = blocks.Intersect(BlockRange(0, overlap))
	}
	o := l.objects.get(index)
	if o != nil && o.blocks != nil {
		blocks = blocks.Except(o.blocks.words)
	}
	if o != nil && o.hidden != nil {
		blocks = blocks.Except(o.hidden.words)
	}
	return blocks
}

// storedBlocks is some blocks of an object, in the layer that stores them.
type storedBlocks struct {
	storedObject
	blocks BlockSet
}

// locate returns the layers that store the given blocks of an object as l shows them, each with its blocks, from the top
// down. It omits holes.
func (l *layer) locate(index uint64, blocks BlockSet) (parts []storedBlocks) {
	for ; l != nil && blocks != nil; l = l.parent {
		if o := l.objects.get(index); o != nil && o.blocks != nil {
			if own := blocks.Intersect(o.blocks.words); own != nil {
				parts = append(parts, storedBlocks{storedObject{l, index}, own})
			}
		}
		blocks = l.showsOfParent(index, blocks)
	}
	return parts
}

// Showing names blocks by a referenced layer. Copies merge their layers at different times, but a referenced layer
// shows the same content in all of them.
type Showing struct {
	Layer      LayerID
	Owner      events.ImageID // of the layer
	View       View           // zero: only a restore point or the trash references the layer
	Name       string         // IMAGE or IMAGE@SNAPSHOT; it may be empty without a View
	ObjectSize uint64
	Index      uint64
	Version    events.Position // of the object, as the layer shows it here
	Blocks     BlockSet
}

// heldBlocks is some blocks of an object that a holder shows.
type heldBlocks struct {
	holder
	blocks BlockSet
}

func (h heldBlocks) showing(index uint64) Showing {
	l := h.layer
	return Showing{
		Layer: l.id, Owner: l.owner, View: h.view(), Name: h.name(), ObjectSize: l.objectSize,
		Index: index, Version: l.version(index), Blocks: slices.Clone(h.blocks),
	}
}

// holdersOf returns the holders (snapshots, images, restore points and trash entries, in this order) through which some
// of the given stored blocks can be read, each with those blocks. The search goes up from the layer that stores the
// blocks. It does not continue above a holder for which the function enough returns true. enough may be nil.
func (t *holderTree) holdersOf(part storedBlocks, enough func(holder) bool) (all []heldBlocks) {
	stored := part.blocks.Intersect(part.allocated())
	t.visit(part.layer, part.index, stored, func(h holder, blocks BlockSet) bool {
		all = append(all, heldBlocks{h, blocks})
		return enough == nil || !enough(h)
	})
	slices.SortFunc(all, func(a, b heldBlocks) int {
		return cmp.Or(cmp.Compare(a.kind, b.kind), cmp.Compare(a.layer.id, b.layer.id))
	})
	return all
}
