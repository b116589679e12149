package salvage

import (
	"cmp"
	"slices"
)

// Range is a part of an image, in bytes.
type Range struct {
	Offset uint64 `json:"offset"`
	Length uint64 `json:"length"`
}

func (r Range) end() uint64 { return r.Offset + r.Length }

// ranges is a set of bytes, in any order.
type ranges []Range

// add adds a range to the set. Whenever the slice is full, add first merges overlapping and adjacent ranges, so that
// repeated writes to the same place do not make the slice grow.
func (rs *ranges) add(offset, length uint64) {
	if len(*rs) == cap(*rs) {
		merged := rs.merged()
		*rs = slices.Grow(merged, len(merged))
	}
	*rs = append(*rs, Range{offset, length})
}

// merged returns the ranges sorted by offset, with overlapping and adjacent ranges joined.
func (rs *ranges) merged() []Range {
	slices.SortFunc(*rs, func(a, b Range) int { return cmp.Compare(a.Offset, b.Offset) })
	out := []Range{}
	for _, r := range *rs {
		if last := len(out) - 1; last >= 0 && r.Offset <= out[last].end() {
			out[last].Length = max(out[last].Length, r.end()-out[last].Offset)
		} else {
			out = append(out, r)
		}
	}
	return out
}

// without returns the parts of the ranges that other does not cover, sorted by offset.
func (rs *ranges) without(other ranges) []Range {
	out := []Range{}
	cuts := other.merged()
	for _, r := range rs.merged() {
		for at := r.Offset; at < r.end(); {
			switch {
			case len(cuts) == 0 || cuts[0].Offset >= r.end(): // no cut is left in r
				out = append(out, Range{Offset: at, Length: r.end() - at})
				at = r.end()
			case cuts[0].end() <= at: // the cut is passed
				cuts = cuts[1:]
			case cuts[0].Offset > at: // the bytes before the cut stay
				out = append(out, Range{Offset: at, Length: cuts[0].Offset - at})
				at = cuts[0].end()
			default: // at is inside the cut
				at = cuts[0].end()
			}
		}
	}
	return out
}
