package compare

import (
	"slices"
	"time"

	"tidemark/internal/store"
)

// togetherMax is how far apart two copies may be created to count as filled together.
const togetherMax = 10 * time.Second

// voice is a copy that votes on the blocks of one object.
type voice struct {
	name   string
	peer   bool
	origin *store.Origin // nil if it is unknown, as that of an earlier release
}

// firsthand reports whether the copy has its unproven blocks from no other.
func (v voice) firsthand() bool { return v.origin != nil && v.origin.Copied == 0 }

// source returns the node of this site that the copy has its unproven blocks from, or "".
func (v voice) source() string {
	if v.peer || v.origin == nil {
		return ""
	}
	return v.origin.From
}

// refutes reports whether the copy shows that another, which differs, once had the same bytes as the copy. That is so if
// the copy was filled from the other, or together with the other from a third. Its vote then counts against the other,
// although its blocks are copied.
func (v voice) refutes(other voice) bool {
	switch {
	case v.source() == "" || other.peer:
		return false
	case other.firsthand():
		return v.source() == other.name
	}
	a, b := v.origin, other.origin
	if v.source() != other.source() {
		return false
	}
	datesKnown := a.Made != 0 && b.Made != 0
	return a.Copied == b.Copied && datesKnown && a.Made.Sub(b.Made).Abs() < togetherMax
}

// markRepeats marks the weak votes that may only repeat another, because one copy has the block from the other, or both
// have it from a third. voices has the copy of each vote.
func markRepeats(votes []vote, voices []voice) {
	for i, v := range votes {
		votes[i].repeats = v.kind == weak && !voices[i].firsthand() && !refutesAll(i, votes, voices)
	}
	// If all votes for a checksum are marked, one of them counts.
	for i, v := range votes {
		if v.repeats && count(votes, v.sum) == 0 {
			votes[i].repeats = false
		}
	}
}

// refutesAll reports whether some votes differ from vote i, and its copy refutes all of those.
func refutesAll(i int, votes []vote, voices []voice) (some bool) {
	for j, other := range votes {
		if other.kind < weak || other.sum == votes[i].sum {
			continue
		}
		some = true
		if !voices[i].refutes(voices[j]) {
			return false
		}
	}
	return some
}

// awaitsSource reports whether a block that no vote opposes must stay unproven, because it may be from a source whose
// other copies do not vote here: another site, or the directory that this one was cloned from. If it were good here, it
// would win against those.
func awaitsSource(votes []vote, voices []voice) bool {
	if slices.ContainsFunc(voices, func(v voice) bool { return v.origin != nil && v.origin.Inherited }) {
		return true
	}
	hidden := false
	for i, v := range voices {
		switch {
		case votes[i].kind < weak: // it has no checksum for the block
		case !v.peer && v.firsthand(): // the block originates at this site
			return false
		case v.peer && (v.origin == nil || v.origin.Further): // the peer may have further copies
			hidden = true
		}
	}
	return hidden
}
