package jsfile

import (
	"iter"
	"slices"
	"testing"
)

func TestFindLeftovers(t *testing.T) {
	valid := func(from, to uint64) (b blockSummary) {
		for sequence := from; sequence <= to; sequence++ {
			b.messages = append(b.messages, sequence)
		}
		return b
	}
	torn := func(from, to uint64) blockSummary { return blockSummary{valid(from, to).messages, true} }
	zeroed := blockSummary{invalid: true}
	for name, c := range map[string]struct {
		blocks      []blockSummary
		first, last uint64 // of the snapshot
		deleted     []uint64
		want        []int
	}{
		"a sound stream":             {blocks: []blockSummary{valid(1, 4), {}, valid(5, 8), {}}, first: 3, last: 8},
		"damage in the middle":       {blocks: []blockSummary{valid(1, 4), zeroed, valid(9, 12)}, first: 3, last: 12},
		"damage after the trim":      {blocks: []blockSummary{torn(1, 2), valid(5, 8)}, first: 4, last: 8},
		"a torn end":                 {blocks: []blockSummary{valid(1, 4), torn(5, 6), zeroed}, first: 3, last: 4},
		"valid trimmed blocks":       {blocks: []blockSummary{valid(1, 4), valid(5, 8), valid(9, 12)}, first: 9, last: 12},
		"torn trimmed blocks":        {blocks: []blockSummary{torn(1, 2), zeroed, valid(9, 12)}, first: 9, last: 12, want: []int{1, 0}},
		"an emptied block":           {blocks: []blockSummary{valid(1, 2), torn(3, 3), valid(5, 6)}, first: 1, last: 6, deleted: []uint64{3, 4}, want: []int{1}},
		"written again":              {blocks: []blockSummary{valid(1, 6), torn(7, 8), valid(11, 12), valid(7, 12)}, first: 2, last: 12, want: []int{2, 1}},
		"zeroed and rewritten":       {blocks: []blockSummary{valid(1, 6), valid(7, 8), zeroed, valid(7, 12)}, first: 2, last: 12, want: []int{2, 1}},
		"trimmed and rewritten":      {blocks: []blockSummary{valid(9, 12), valid(13, 14), valid(11, 14)}, first: 11, last: 14, want: []int{1, 0}},
		"the old blocks are last":    {blocks: []blockSummary{valid(9, 16), valid(17, 22), valid(15, 16), torn(19, 19), valid(23, 24)}, first: 9, last: 22},
		"damage before an old block": {blocks: []blockSummary{valid(1, 8), torn(9, 10), valid(9, 12)}, first: 1, last: 16},
	} {
		log := &raftLog{first: c.first, snapshotted: c.last, deleted: []iter.Seq[uint64]{slices.Values(c.deleted)}}
		if got := findLeftovers(c.blocks, log); !slices.Equal(got, c.want) {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}
