package natsd

import (
	"cmp"
	"slices"
)

// A site can continue with an older store if no running part knows better. A member that was away meanwhile must learn
// of that, however long it was away, and whichever member answers it first. So each member keeps the gaps in the stamps
// of all nodes, until every member has seen a later stamp. The functions here are pure.
const (
	// gapMin is how far a running member's stamps must jump to leave a gap. It is longer than a roll call and its interval.
	gapMin = 2 * replyTimeout
	// gapsMax bounds the gaps of one node, which add up only while a member is away.
	gapsMax = 32
)

// gap holds two successive stamps of a store, as before and after a restart. A member that remembers a stamp in between
// has seen a history that the node has lost.
type gap struct {
	From stamp `json:"from"`
	To   stamp `json:"to"`
}

// gaps are those of one node.
type gaps []gap

// contain reports whether s lies inside one of the gaps.
func (all gaps) contain(s stamp) bool {
	return slices.ContainsFunc(all, func(g gap) bool { return g.From < s && s < g.To })
}

// with returns the union of two lists, in order. Above gapsMax it joins the gaps in the middle. No member remembers a stamp
// between those: one that is away has seen none after the first gaps, and the others have seen the last.
func (all gaps) with(more gaps) (union gaps) {
	sorted := slices.Concat(all, more)
	slices.SortFunc(sorted, func(a, b gap) int { return cmp.Compare(a.From, b.From) })
	for _, g := range sorted {
		if last := len(union) - 1; last >= 0 && g.From < union[last].To {
			union[last].To = max(union[last].To, g.To)
		} else {
			union = append(union, g)
		}
	}
	for len(union) > gapsMax {
		const middle = gapsMax / 2
		union[middle-1].To = union[middle].To
		union = slices.Delete(union, middle, middle+1)
	}
	return union
}

// gapsOf returns the gaps of a node that any replying member knows. The node's own word does not outweigh the others': it
// forgets its gaps when it is emptied, or restored again.
func (all roll) gapsOf(node string) (known gaps) {
	for _, r := range all {
		known = append(known, r.HeardGaps[node]...)
		if r.Node == node {
			known = append(known, r.Gaps...)
		}
	}
	return known
}

// passed reports whether each replying member that has ever seen a node has seen it since the gap g.
func (all roll) passed(node string, g gap) bool {
	return !slices.ContainsFunc(all, func(r report) bool { return r.Seen[node] != 0 && r.Seen[node] < g.To })
}

// gapsToKeep returns, by node, the gaps that the member self stores with its stamp next. They include the one that this
// stamp leaves: after a start, and after a jump in time. A virtual machine that is reverted with its memory has no start, and
// only the jump shows what it has lost.
func (all roll) gapsToKeep(self report, next stamp) map[string]gaps {
	complete := all.complete(self)
	kept := map[string]gaps{}
	for node, known := range self.HeardGaps {
		needed := slices.DeleteFunc(slices.Clone(known), func(g gap) bool { return complete && all.passed(node, g) })
		if len(needed) > 0 {
			kept[node] = needed
		}
	}
	jumps := int64(next-self.Stamp) > gapMin.Milliseconds()
	if !self.Empty && (self.Unproven || jumps) {
		kept[self.Node] = kept[self.Node].with(gaps{{From: self.Stamp, To: next}})
	}
	return kept
}
