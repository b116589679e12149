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

// refutes reports whether the copy shows that another, which differs, once had its bytes. That is so if it was filled from
// the other, or together with it from a third. It then counts against the other, although it is a copy.
func (v voice) refutes(other voice) bool {
	switch {
	case v.source() == "" || other.peer:
		return false
	case other.firsthand():
		return v.source() == other.name
	}
	a, b := v.origin, other.origin
	return v.source() == other.source() && a.Copied == b.Copied && a.Made != 0 && b.Made != 0 && a.Made.Sub(b.Made).Abs() < togetherMax
}

// markRepeats marks the weak votes that may only repeat another, because one copy has the block from the other, or both
// have it from a third. voices has the copy of each vote.
func markRepeats(votes []vote, voices []voice) {
	for i, v := range votes {
		votes[i].repeats = v.kind == weak && !voices[i].firsthand() && !refutesAll(i, votes, voices)
	}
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
		if some = true; !voices[i].refutes(voices[j]) {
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
		case votes[i].kind < weak:
		case !v.peer && v.firsthand():
			return false
		case v.peer && (v.origin == nil || v.origin.Further):
			hidden = true
		}
	}
	return hidden
}
