package store

import (
	"slices"

	"tidemark/internal/base/fault"
)

// Stretch is a run of bytes that have all changed since a snapshot, or of which none has.
type Stretch struct {
	Length  uint64 // bytes
	Changed bool
}

// Bases returns the snapshots that [Image.Changed] can compare with, by position. A local image has
// none: its content is not in these layers.
func (img *Image) Bases() []*Snapshot {
	if img.Local() {
		return nil
	}
	return slices.Clone(img.attributesNow().snapshots)
}

// Bases returns those of the snapshot's image, itself and later ones among them.
func (s *Snapshot) Bases() []*Snapshot { return s.imageNow().Bases() }

// Changed says which blocks of a range may read otherwise than in a snapshot, which counts as zeroes behind
// its end. Those are the blocks that either of them has written since they parted, and those that only one
// has given back or cut off; whatever is staged counts, too. No data is read, so a block that was written
// with what it held has changed.
//
// The stretches adjoin and begin at offset; they end early when there would be more than most. It fails
// with [ErrRange] when the range ends beyond the image, and with [ErrNotFound] once since was removed.
func (img *Image) Changed(since *Snapshot, offset, length uint64, most int) ([]Stretch, error) {
	return gatherChanges(since, offset, length, most, func(index uint64, changed *bitmap) error {
		shown := img.shown()
		s := shown.stripe(index)
		s.mu.RLock()
		defer s.mu.RUnlock()
		if err := shown.checkRange(offset, length); err != nil {
			return err
		}
		for _, g := range s.staged[index] {
			changed.set(uint64(g.from)/BlockSize, blockEnd(uint64(g.to))/BlockSize)
		}
		return since.locked(0, 0, func(base *layer) error {
			markDifferences(changed, shown.active, base, index)
			return nil
		})
	})
}

// Changed is [Image.Changed] for what the snapshot holds.
func (s *Snapshot) Changed(since *Snapshot, offset, length uint64, most int) ([]Stretch, error) {
	return gatherChanges(since, offset, length, most, func(index uint64, changed *bitmap) error {
		return s.locked(offset, length, func(top *layer) error {
			if err := since.usable(0, 0); err != nil {
				return err
			}
			markDifferences(changed, top, since.layer, index)
			return nil
		})
	})
}

// gatherChanges returns the stretches of a range; mark sets the blocks of one object that have changed.
func gatherChanges(since *Snapshot, offset, length uint64, most int, mark func(index uint64, changed *bitmap) error) ([]Stretch, error) {
	if err := since.Shown(); err != nil {
		return nil, err
	}
	if img := since.imageNow(); img.Local() {
		return nil, fault.New(fault.NotReady, "image %q has become local: its changes are not tracked", img.Name())
	}
	objectSize := since.objectSize
	changed := &bitmap{words: make([]uint64, wordsFor(objectSize/BlockSize))}
	var out []Stretch
	for length > 0 && len(out) <= most {
		from := offset % objectSize
		n := min(length, objectSize-from)
		clear(changed.words)
		if err := mark(offset/objectSize, changed); err != nil {
			return nil, err
		}
		out = appendStretches(out, changed, from, from+n)
		offset, length = offset+n, length-n
	}
	return out[:min(len(out), most)], nil
}

// appendStretches appends the stretches of bytes [from, to) of an object.
func appendStretches(out []Stretch, blocks *bitmap, from, to uint64) []Stretch {
	for from < to {
		changed, end := blocks.run(from/BlockSize, blockEnd(to)/BlockSize)
		next := min(to, end*BlockSize)
		if len(out) == 0 || out[len(out)-1].Changed != changed {
			out = append(out, Stretch{Changed: changed})
		}
		out[len(out)-1].Length += next - from
		from = next
	}
	return out
}

// markDifferences sets the blocks of an object that two layers do not show from the same place, unless
// both show a hole. The layer where they meet is looked for each time, because a merge may replace it
// whenever chain is not held.
func markDifferences(changed *bitmap, a, b *layer, index uint64) {
	common := commonLayer(a, b)
	var room [3][ObjectSizeMax / BlockSize / 64]uint64
	n := len(changed.words)
	coveredA, coveredB := room[0][:n], room[1][:n]
	a.cover(common, index, changed.words, coveredA)
	b.cover(common, index, changed.words, coveredB)
	if common != nil {
		for i, shared := range common.visible(index, room[2][:n]).words {
			changed.words[i] |= shared & (coveredA[i] ^ coveredB[i])
		}
	}
	changed.recount()
}

// commonLayer returns the uppermost layer that is in the chains of both, nil if there is none.
func commonLayer(a, b *layer) *layer {
	// Each goes on with the other's chain at the end of its own, so both have come equally far where they meet.
	x, y := a, b
	for x != y {
		x, y = x.belowOr(b), y.belowOr(a)
	}
	return x
}

// belowOr returns a layer's parent, and other for the nil that ends a chain.
func (l *layer) belowOr(other *layer) *layer {
	if l == nil {
		return other
	}
	return l.parent
}
