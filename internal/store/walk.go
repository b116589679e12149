package store

import (
	"cmp"
	"math"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// Cursor names a stored object in a walk over a store. It stays valid across merges and restarts. The zero Cursor is
// before the first object.
//
// A walk goes by index, and then by layer. Data never change their index, and Layer is the number that their layer will
// have once it is merged, which can only grow. So merges hide nothing from a walk, and make it repeat one object at
// most. A walk by layer would start over each time that its layer is merged.
type Cursor struct {
	Index uint64  `json:"index"`
	Layer LayerID `json:"layer"`
}

// Next returns the stored object after a cursor. ok is false at the end. It reads no file.
func (in *Integrity) Next(after Cursor) (next Cursor, ok bool) {
	for {
		var more bool
		next, ok, more = in.nextAtIndex(after)
		if ok || !more {
			return next, ok
		}
		after = next
	}
}

// nextAtIndex looks for the next stored object that has the cursor's index, in a layer after the cursor's. If it finds
// one, ok is true and next names it. Otherwise next is the cursor from which to search at a higher index, and more is
// false if there is no such index. Layers that may be merged into one are treated as one, under the number of the
// uppermost.
func (in *Integrity) nextAtIndex(after Cursor) (next Cursor, ok, more bool) {
	in.core.applying.Lock()
	defer in.core.applying.Unlock()
	t := in.tree()
	for _, group := range t.groupsAfter(after.Layer) {
		for _, l := range group {
			if o := l.objects.get(after.Index); o != nil && o.blocks != nil {
				return Cursor{Index: after.Index, Layer: group[0].id}, true, true
			}
		}
	}

	// Find the next index at which any layer may have an object.
	index := uint64(math.MaxUint64)
	for _, group := range t.groups {
		for _, l := range group {
			if i := l.objects.nextIndex(after.Index); i < l.objects.count {
				index = min(index, i)
			}
		}
		if index == after.Index+1 { // there is no lower one
			break
		}
	}
	if index == math.MaxUint64 {
		return Cursor{}, false, false
	}
	return Cursor{Index: index}, false, true
}

// groupsAfter returns the groups of mergeable layers whose uppermost layer has a number above id.
func (t *holderTree) groupsAfter(id LayerID) []mergeGroup {
	i, found := slices.BinarySearchFunc(t.groups, id, func(g mergeGroup, id LayerID) int { return cmp.Compare(g[0].id, id) })
	if found {
		i++
	}
	return t.groups[i:]
}

// objectsAt returns the stored objects that a cursor names: the object with its index in each layer of its group, the
// layers that may be merged into one. A cursor names a group by its uppermost layer.
//
// That layer may have become part of a group with a higher number since, for example because its snapshot was removed.
// objectsAt then returns the objects of every group that it may have joined. The walk may already be past that group,
// and would otherwise miss the object.
func (t *holderTree) objectsAt(at Cursor) (objects []storedObject) {
	for _, group := range t.groupsAfter(max(at.Layer, 1) - 1) { // those whose top is at.Layer or higher
		below := group[len(group)-1].parent
		if below != nil && below.id >= at.Layer { // the group lies above the cursor's layer, which cannot have joined it
			continue
		}
		for _, l := range group {
			objects = append(objects, storedObject{l, at.Index})
		}
		if group[0].id == at.Layer {
			break
		}
	}
	return objects
}

// Names returns the names under which other copies can be asked for the blocks of the stored object at a cursor. A name
// is a snapshot, an image, a restore point or a trash entry through which blocks can be read, and is preferred in this
// order. Each block appears under one name only. Blocks that nothing shows, or only quarantined content, are omitted.
// It reads no file.
func (in *Integrity) Names(at Cursor) (names []Showing) {
	in.core.applying.Lock()
	defer in.core.applying.Unlock()
	t := in.tree()
	isGoodName := func(h holder) bool { return h.intact && h.kind <= heldByImage } // a snapshot or an image
	for _, o := range t.objectsAt(at) {
		left := o.allocated() // the blocks that have no name yet
		for _, h := range t.holdersOf(storedBlocks{o, left}, isGoodName) {
			h.blocks = h.blocks.Intersect(left)
			if h.blocks == nil || !h.intact {
				continue
			}
			left = left.Except(h.blocks)
			if i := slices.IndexFunc(names, func(s Showing) bool { return s.Layer == h.layer.id }); i >= 0 {
				names[i].Blocks = names[i].Blocks.Union(h.blocks)
			} else {
				names = append(names, h.showing(at.Index))
			}
		}
	}
	return names
}

// ReferencedLayer is a layer that an image, a snapshot or a restore point references.
type ReferencedLayer struct {
	Layer      LayerID
	Below      LayerID // the next referenced layer down its chain; 0: none
	Owner      events.ImageID
	View       View   // zero for a restore point's
	Name       string // as in [Showing]
	ObjectSize uint64 // bytes
}

// Layers returns the layers that an image, a snapshot or a restore point references. They are sorted by number, so each
// comes after the layers below it. It omits the trash, and quarantined content.
func (in *Integrity) Layers() (all []ReferencedLayer) {
	in.core.applying.Lock()
	defer in.core.applying.Unlock()
	t := in.tree()
	listed := func(l *layer) bool { return t.holders[l].intact && t.holders[l].kind != heldByTrash }
	for _, group := range t.groups {
		l := group[0]
		h := t.holders[l]
		if !listed(l) {
			continue
		}
		r := ReferencedLayer{
			Layer: l.id, Owner: l.owner, View: h.view(), Name: h.name(), ObjectSize: l.objectSize,
		}
		for below := l.parent; below != nil && r.Below == 0; below = below.parent {
			if listed(below) {
				r.Below = below.id
			}
		}
		all = append(all, r)
	}
	return all
}

// NextOwn finds the next difference between the referenced layer id and its ancestor, the layer whose number is in the
// parameter below. It returns the first object from index on in which blocks were written or discarded between the two,
// together with those blocks. If below is zero, all ancestors count. ok is false if there is no such object. It fails
// with [ErrNotFound] if one of the two layers is gone.
func (in *Integrity) NextOwn(id, below LayerID, index uint64) (s Showing, ok bool, err error) {
	in.core.applying.Lock()
	defer in.core.applying.Unlock()
	h, err := in.holderOf(id)
	if err != nil {
		return s, false, err
	}
	end := in.layers.byID[below]
	if below != 0 && (end == nil || !h.layer.isAtOrAbove(end)) {
		return s, false, fault.New(fault.NotFound, "layer %d below layer %d: %w", below, id, ErrNotFound)
	}
	for index < h.layer.objects.count {
		blocks, next := h.layer.ownBlocks(end, index)
		if blocks != nil {
			return heldBlocks{h, blocks}.showing(index), true, nil
		}
		index = next
	}
	return s, false, nil
}

// ownBlocks returns the blocks of an object that were written or discarded in the layers from l down to end, exclusive.
// It omits the blocks that a shrink in a higher layer has cut off. next is the next index at which those layers may
// have such blocks.
func (l *layer) ownBlocks(end *layer, index uint64) (own BlockSet, next uint64) {
	next = l.objects.count
	shown := l.objectSize / BlockSize // how many leading blocks of this layer show at the top
	for ; l != end && shown > 0; l = l.parent {
		if o := l.objects.get(index); o != nil && (o.blocks != nil || o.hidden != nil) {
			touched := o.blocks.blockSet().Union(o.hidden.blockSet())
			own = own.Union(touched.Intersect(BlockRange(0, shown)))
		}
		if i := l.objects.nextIndex(index); i < l.objects.count {
			next = min(next, i)
		}
		shown = min(shown, l.overlapBlocks(index))
	}
	return own, next
}

// holderOf returns the image, snapshot, restore point or trash entry that references a layer. It fails with
// [ErrNotFound] if there is none, or if its content is incomplete because of a quarantine. The caller holds
// core.applying.
func (in *Integrity) holderOf(id LayerID) (holder, error) {
	h := in.tree().holders[in.layers.byID[id]]
	if !h.intact {
		return h, fault.New(fault.NotFound, "nothing here references layer %d: %w", id, ErrNotFound)
	}
	return h, nil
}
