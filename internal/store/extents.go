package store

import (
	"slices"

	"tidemark/internal/base/fault"
)

// Extent is a run of bytes with the same allocation state.
type Extent struct {
	Length uint64 // bytes
	Hole   bool   // takes no space
	Zero   bool   // reads as zeroes; false means unknown
}

// ExtentsMax is the most extents that one call returns.
const ExtentsMax = 64 << 10

// Extents reports which parts of a range are allocated, including staged changes. The extents are contiguous and begin
// at offset. They end early if there would be more than [ExtentsMax]. It fails with [ErrRange] if the range ends beyond
// the image.
func (img *Image) Extents(offset, length uint64) ([]Extent, error) {
	img = img.readTarget()
	if err := img.checkRange(offset, length); err != nil {
		return nil, err
	}
	return gatherExtents(offset, length, img.objectSize, img.objectExtents), nil
}

// gatherExtents returns the extents of a range. appendObject appends those of bytes [from, to) of one object.
func gatherExtents(offset, length, objectSize uint64, appendObject func(out []Extent, index, from, to uint64) []Extent) []Extent {
	var out []Extent
	for end := offset + length; offset < end && len(out) <= ExtentsMax; {
		index := offset / objectSize
		from := offset % objectSize
		to := min(objectSize, from+end-offset)
		out = appendObject(out, index, from, to)
		offset += to - from
	}
	return out[:min(len(out), ExtentsMax)]
}

// objectExtents appends to out which parts of bytes [from, to) of an object are data and which are holes. It includes
// the staged changes, which are logged but not yet applied.
func (img *Image) objectExtents(out []Extent, index, from, to uint64) []Extent {
	s := img.stripe(index)
	s.mu.RLock()
	defer s.mu.RUnlock()
	l := img.active
	if l.parent != nil {
		img.core.chain.RLock()
		defer img.core.chain.RUnlock()
	}
	segs := s.staged[index]
	var words [ObjectSizeMax / BlockSize / 64]uint64
	blocks := l.allocation(index, words[:wordsFor(img.objectSize/BlockSize)], len(segs) > 0)
	segs.applyTo(blocks)
	return appendObjectExtents(out, blocks, from, to)
}

// allocation returns the blocks of an object that show data, or nil for none. It returns the layer's own bitmap if
// there is no parent and writable is false. Otherwise it builds a new one in words, which the caller may modify.
func (l *layer) allocation(index uint64, words []uint64, writable bool) *bitmap {
	if l.parent != nil || writable {
		return l.visible(index, words)
	}
	if o := l.objects.get(index); o != nil {
		return o.blocks
	}
	return nil
}

// appendObjectExtents appends the extents of bytes [from, to) of an object.
func appendObjectExtents(out []Extent, blocks *bitmap, from, to uint64) []Extent {
	for from < to {
		allocated, end := blocks.run(from/BlockSize, (to+BlockSize-1)/BlockSize)
		next := min(to, end*BlockSize)
		out = appendExtent(out, Extent{Length: next - from, Hole: !allocated, Zero: !allocated})
		from = next
	}
	return out
}

// applyTo updates out, the bitmap of an object's allocated blocks, with the staged changes s. A discard clears the
// blocks that it covers whole, and any other change sets all blocks that it touches.
func (s segments) applyTo(out *bitmap) {
	for i := range s {
		from := uint64(s[i].from)
		to := uint64(s[i].to)
		if !s[i].hole {
			out.set(from/BlockSize, (to+BlockSize-1)/BlockSize)
		} else if first, end := (from+BlockSize-1)/BlockSize, to/BlockSize; first < end { // a hole frees only whole blocks
			out.clear(first, end)
		}
	}
}

func appendExtent(out []Extent, e Extent) []Extent {
	if n := len(out); n > 0 && out[n-1].Hole == e.Hole && out[n-1].Zero == e.Zero {
		out[n-1].Length += e.Length
		return out
	}
	return append(out, e)
}

// ChangeRun is a run of bytes that are all changed, or all unchanged, since a snapshot.
type ChangeRun struct {
	Length  uint64 // bytes
	Changed bool
}

// Bases returns the snapshots that [Image.Changed] can compare with, by position. A local image has
// none: its content is not in these layers.
func (img *Image) Bases() []*Snapshot {
	if img.Local() {
		return nil
	}
	return slices.Clone(img.currentAttributes().snapshots)
}

// Bases returns the bases of the snapshot's image, including this snapshot and later ones.
func (s *Snapshot) Bases() []*Snapshot { return s.currentImage().Bases() }

// Changed reports which blocks of a range may differ from the snapshot since, which counts as zeroes beyond its end.
// These are the blocks that either side has written since their chains diverged, and those that only one side has
// discarded or cut off. Staged changes count too. No data is read, so a block that was overwritten with the same
// content counts as changed.
//
// The runs are contiguous and begin at offset. They end early if there would be more than maxRuns. Changed fails with
// [ErrRange] if the range ends beyond the image, and with [ErrNotFound] if the snapshot was removed.
func (img *Image) Changed(since *Snapshot, offset, length uint64, maxRuns int) ([]ChangeRun, error) {
	return gatherChanges(since, offset, length, maxRuns, func(index uint64, changed *bitmap) error {
		shown := img.readTarget()
		s := shown.stripe(index)
		s.mu.RLock()
		defer s.mu.RUnlock()
		if err := shown.checkRange(offset, length); err != nil {
			return err
		}
		for _, g := range s.staged[index] {
			changed.set(uint64(g.from)/BlockSize, blockEnd(uint64(g.to))/BlockSize)
		}
		// The range may end beyond since, so pass an empty one. withLayer then checks only that since still exists.
		return since.withLayer(0, 0, func(base *layer) error {
			markDifferences(changed, shown.active, base, index)
			return nil
		})
	})
}

// Changed is [Image.Changed] for the snapshot's content.
func (s *Snapshot) Changed(since *Snapshot, offset, length uint64, maxRuns int) ([]ChangeRun, error) {
	return gatherChanges(since, offset, length, maxRuns, func(index uint64, changed *bitmap) error {
		return s.withLayer(offset, length, func(top *layer) error {
			if err := since.usable(0, 0); err != nil { // with an empty range, it checks only that since still exists
				return err
			}
			markDifferences(changed, top, since.layer, index)
			return nil
		})
	})
}

// gatherChanges divides a range of an image into at most maxRuns runs of bytes that have or have not changed relative
// to the snapshot since. It calls mark for each object, to set the bits of the object's changed blocks.
func gatherChanges(
	since *Snapshot, offset, length uint64, maxRuns int, mark func(index uint64, changed *bitmap) error,
) ([]ChangeRun, error) {
	if err := since.CheckContent(); err != nil {
		return nil, err
	}
	if img := since.currentImage(); img.Local() {
		return nil, fault.New(fault.NotReady, "image %q has become local: its changes are not tracked", img.Name())
	}
	objectSize := since.objectSize
	changed := &bitmap{words: make([]uint64, wordsFor(objectSize/BlockSize))}
	var out []ChangeRun
	for length > 0 && len(out) <= maxRuns {
		from := offset % objectSize
		n := min(length, objectSize-from)
		clear(changed.words)
		if err := mark(offset/objectSize, changed); err != nil {
			return nil, err
		}
		out = appendChangeRuns(out, changed, from, from+n)
		offset += n
		length -= n
	}
	return out[:min(len(out), maxRuns)], nil
}

// appendChangeRuns appends the runs of bytes [from, to) of an object.
func appendChangeRuns(out []ChangeRun, blocks *bitmap, from, to uint64) []ChangeRun {
	for from < to {
		changed, end := blocks.run(from/BlockSize, blockEnd(to)/BlockSize)
		next := min(to, end*BlockSize)
		if len(out) == 0 || out[len(out)-1].Changed != changed {
			out = append(out, ChangeRun{Changed: changed})
		}
		out[len(out)-1].Length += next - from
		from = next
	}
	return out
}

// markDifferences sets in changed the blocks of an object that may differ between the layers a and b. These are the
// blocks that the two read from different files, or that only one of them reads as a hole. It searches for their common
// ancestor on each call, because a merge may replace that ancestor whenever core.chain is not held.
func markDifferences(changed *bitmap, a, b *layer, index uint64) {
	common := commonLayer(a, b)
	var scratch [3][ObjectSizeMax / BlockSize / 64]uint64
	n := len(changed.words)
	coveredA := scratch[0][:n]
	coveredB := scratch[1][:n]

	// Every block that either side reads from a layer above the common one differs.
	a.cover(common, index, changed.words, coveredA)
	b.cover(common, index, changed.words, coveredB)
	if common != nil {
		// So does a block with data in the common layer, if only one side has overwritten, discarded or cut it off.
		for i, shared := range common.visible(index, scratch[2][:n]).words {
			changed.words[i] |= shared & (coveredA[i] ^ coveredB[i])
		}
	}
	changed.recount()
}

// commonLayer returns the uppermost layer that is in the chains of both, nil if there is none.
func commonLayer(a, b *layer) *layer {
	// At the end of its own chain each pointer continues with the other chain, so both have walked equally far when they
	// meet.
	x, y := a, b
	for x != y {
		x = x.belowOr(b)
		y = y.belowOr(a)
	}
	return x
}

// belowOr returns l's parent, or other if l is nil.
func (l *layer) belowOr(other *layer) *layer {
	if l == nil {
		return other
	}
	return l.parent
}
