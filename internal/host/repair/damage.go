package repair

import (
	"iter"
	"slices"

	"tidemark/internal/store"
)

// place is an object of a layer.
type place struct {
	layer store.LayerID
	index uint64
}

// count returns the number of damaged blocks.
func count(damage []store.Damage) (blocks uint64) {
	for _, d := range damage {
		blocks += uint64(d.Blocks.Count())
	}
	return blocks
}

// without returns the blocks of the first list of damage that the second list does not have.
func without(damage, other []store.Damage) (rest []store.Damage) {
	known := make(map[place]store.BlockSet, len(other))
	for _, o := range other {
		at := place{o.Layer, o.Index}
		known[at] = known[at].Union(o.Blocks)
	}
	for _, d := range damage {
		d.Blocks = d.Blocks.Except(known[place{d.Layer, d.Index}])
		if d.Blocks.Count() > 0 {
			rest = append(rest, d)
		}
	}
	return rest
}

// batches divides damage into batches of at most limit blocks.
func batches(damage []store.Damage, limit int) iter.Seq[[]store.Damage] {
	return func(yield func([]store.Damage) bool) {
		var batch []store.Damage
		blocks := 0
		for _, d := range damage {
			for chunk := range d.Blocks.Chunks(limit) {
				if blocks+chunk.Count() > limit {
					if !yield(batch) {
						return
					}
					batch = nil
					blocks = 0
				}
				d.Blocks = chunk
				batch = append(batch, d)
				blocks += chunk.Count()
			}
		}
		if len(batch) > 0 {
			yield(batch)
		}
	}
}

// nameOnce adds the blocks of one damaged object to names, the list of blocks to request from another copy. Each
// element of showings is a referenced layer with the damaged blocks that it shows. A block is added only once, under
// the first layer that shows it. Elements of names for the same layer and object are merged.
func nameOnce(names, showings []store.Showing) []store.Showing {
	var named store.BlockSet
	for _, s := range showings {
		s.Blocks = s.Blocks.Except(named)
		if s.Blocks.Count() == 0 {
			continue
		}
		named = named.Union(s.Blocks)
		if i := slices.IndexFunc(names, func(n store.Showing) bool { return n.Layer == s.Layer && n.Index == s.Index }); i >= 0 {
			names[i].Blocks = names[i].Blocks.Union(s.Blocks)
		} else {
			names = append(names, s)
		}
	}
	return names
}

// answers reports whether an offer is about the object that s names.
func answers(o store.Offer, s store.Showing) bool { return o.Layer == s.Layer && o.Index == s.Index }

// blocksIn returns the blocks of an offer that are in a state.
func blocksIn(o store.Offer, state store.BlockState) (blocks store.BlockSet) {
	for b := range o.All() {
		if b.State == state {
			blocks.Add(b.Block)
		}
	}
	return blocks
}

// span returns the smallest range of an image, in bytes, that contains some blocks of an object.
func span(index, objectSize uint64, blocks store.BlockSet) (offset, length uint64) {
	all := slices.Collect(blocks.All())
	if len(all) == 0 {
		return index * objectSize, 0
	}
	first, last := all[0], all[len(all)-1]
	return index*objectSize + first*store.BlockSize, (last - first + 1) * store.BlockSize
}
