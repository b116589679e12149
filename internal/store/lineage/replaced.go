package lineage

import (
	"slices"

	"tidemark/events"
)

// Replacement returns the promotion in theirs that replaces the primary of ours, which is the site with the UUID self.
// It returns nil if there is none, or if it is void: ours contains it, theirs has passed through self again, or ours has
// overruled it by a forced promotion.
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
