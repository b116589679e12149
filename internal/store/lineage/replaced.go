package lineage

import (
	"slices"

	"tidemark/events"
)

// Replacement returns the claim of a forced promotion in the other history (Theirs) that replaces the primary of this
// copy's history (Ours). self is the UUID of that primary's site. The result is nil if there is no such promotion, or
// if it is void. It is void if this copy's history contains it, if the site self has claimed a later tag of the other
// history, or if this copy's history overrules it with a forced promotion of its own.
func (r Relation) Replacement(self string) *events.TagClaimed {
	if r.Kind != Lagging && r.Kind != Diverged {
		return nil
	}
	if slices.ContainsFunc(r.Ours.Tags, func(t events.TagClaimed) bool { return t.Reason == events.TagForced }) {
		return nil
	}
	for _, t := range slices.Backward(r.Theirs.Tags) {
		if t.Site == self {
			break
		}
		if t.Reason == events.TagForced && t.Note().Replaces {
			return &t
		}
	}
	return nil
}

// Reversed returns the relation as the other side sees it.
func (r Relation) Reversed() Relation {
	r.Ours, r.Theirs = r.Theirs, r.Ours
	switch r.Kind {
	case Lagging:
		r.Kind = Ahead
	case Ahead:
		r.Kind = Lagging
	default:
	}
	return r
}

// IsReplacedBy reports whether the promotion with a tag replaces the primary of h, when the promoted site's history is
// gone and cannot be compared. It does not if h contains that promotion or a later forced one, or may have forgotten them.
func (h History) IsReplacedBy(promotion events.Tag) bool {
	voids := func(t events.TagClaimed) bool { return t.Reason == events.TagForced && t.Tag >= promotion }
	return len(h.Tags) > 0 && h.Tags[0].Tag < promotion && !slices.ContainsFunc(h.Tags, voids)
}
