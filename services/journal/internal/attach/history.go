package attach

import (
	"cmp"
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

// history determines which of the positions that a client has seen are still part of the directory.
type history struct {
	id   string
	tags []events.TagClaimed // oldest first; never empty
	end  events.Position
}

// endOf returns the last position of a tag, and whether the history has the tag.
func (h history) endOf(tag events.Tag) (events.Position, bool) {
	i, found := slices.BinarySearchFunc(h.tags, tag, func(t events.TagClaimed, tag events.Tag) int { return cmp.Compare(t.Tag, tag) })
	if found && i+1 < len(h.tags) {
		return h.tags[i+1].Predecessor.Position, true
	}
	return h.end, found
}

// endBelow returns the last position before the first claim above a tag. If the history has no such claim, or cannot
// list the claims before it, endBelow returns the history's end.
func (h history) endBelow(tag events.Tag) events.Position {
	i := slices.IndexFunc(h.tags, func(t events.TagClaimed) bool { return t.Tag > tag })
	if i <= 0 {
		return h.end
	}
	return h.tags[i].Predecessor.Position
}

func (h history) has(p events.Position) bool {
	end, found := h.endOf(p.Tag())
	return found && p <= end
}

// isRoutine reports whether a claim continues at the same site, and without a loss.
func isRoutine(t events.TagClaimed) bool {
	return t.Reason == events.TagOpened || t.Reason == events.TagFull || t.Reason == events.TagReset
}

// keepsPrimary reports whether the primary site stays the same across a claim.
func keepsPrimary(t events.TagClaimed) bool { return isRoutine(t) || t.Reason == events.TagLost }

// latestExcept returns the last claim for which skip is false, or else the first claim.
func (h history) latestExcept(skip func(events.TagClaimed) bool) events.TagClaimed {
	for _, t := range slices.Backward(h.tags) {
		if !skip(t) {
			return t
		}
	}
	return h.tags[0]
}

// currentTerm returns the claim that began the current term. A term is a period in which the directory stays at one
// site and loses no entries. Clients store the rank of this claim in [api.AttachState].Reign.
func (h history) currentTerm() events.TagClaimed { return h.latestExcept(isRoutine) }

// stateForClient returns what a client stores about the directory's history when it has seen the position seen. With
// it, a site can later tell whether the client has missed a promotion (Promotion) or a loss of entries (Reign).
func (h history) stateForClient(seen events.Position) api.AttachState {
	promotion := h.latestExcept(keepsPrimary)
	last := h.tags[len(h.tags)-1]
	claim := api.SeenClaim{Tag: last.Tag, Chain: last.Mark.Chain}
	return api.AttachState{History: h.id, Promotion: rank(promotion), Reign: rank(h.currentTerm()), Seen: seen, Claim: claim}
}

// hasReused reports whether this history has given the tag of a client's last position to other entries. A claim's chain
// covers all that precedes it, and the process that has made the claim gives out each of the tag's positions once.
func (h history) hasReused(s api.AttachState) bool {
	another := func(t events.TagClaimed) bool { return t.Tag == s.Claim.Tag && t.Mark.Chain != s.Claim.Chain }
	return s.Seen.Tag() >= s.Claim.Tag && slices.ContainsFunc(h.tags, another)
}

// rank returns a claim's tag, minus the [ForcedLead] tags that a forced promotion has skipped. Unlike tags, such ranks
// can be compared between sites whose histories have diverged: a promotion outranks those in its own history, and the
// one that it overrules. Any other two can be in either order.
func rank(claim events.TagClaimed) events.Tag {
	skipped := claim.Tag - claim.Predecessor.Position.Tag()
	if claim.Reason == events.TagForced && skipped > ForcedLead {
		return claim.Tag - ForcedLead
	}
	return claim.Tag
}

// outranks reports whether the forced promotion h.tags[i] counts as later than the promotion of rank other.
//
// Its rank may be raised above that of its site's discarded promotions, or of the one that it overrules. That says
// nothing about a promotion at a third site, which is compared with the rank that it would have had otherwise.
func (h history) outranks(i int, other events.Tag) bool {
	claim := h.tags[i]
	if rank(claim) <= other {
		return false
	}
	sameSite := other.Site() == claim.Tag.Site()
	overrules := i > 0 && h.tags[i-1].Note().Promotion != 0 && h.tags[i-1].Note().Promotion.Site() == other.Site()
	unraised, err := claim.Predecessor.Position.Tag().Next(claim.Tag.Site())
	return sameSite || overrules || (err == nil && unraised > other)
}

// divergedFrom checks whether this history has legitimately continued without the last entries that a client has seen.
// s is what the client has stored about the history. If so, end is the position after which this history went its own
// way. Two kinds of claim that the client has not seen yet justify that: a forced promotion, and a claim that records a
// loss of entries at the site that the client last used. A loss at another site does not, because it does not make that
// site the successor of the client's primary.
func (h history) divergedFrom(s api.AttachState) (end events.Position, diverged bool) {
	for i, t := range slices.Backward(h.tags) {
		lost := t.Reason == events.TagLost
		lostElsewhere := lost && t.Tag.Site() != s.Reign.Site()
		unseenLoss := lost && t.Tag > s.Reign
		unseenPromotion := t.Reason == events.TagForced && h.outranks(i, s.Promotion)
		switch {
		case isRoutine(t), lostElsewhere: // look further back
		case unseenLoss, unseenPromotion:
			end = t.Predecessor.Position
			diverged = true
		default:
			return end, diverged
		}
	}
	return end, diverged
}

// ancestry returns a position such that every earlier entry of this history is known to have happened before version,
// the original position of a replayed request. If this history has the tag of version, the result is version itself.
// Otherwise that tag never arrived here, and may be higher than the tags with which this site has continued. The result
// is then at most the position of the latest claim that brought the directory to this site or recorded a loss.
func (h history) ancestry(version events.Position) events.Position {
	if _, known := h.endOf(version.Tag()); known {
		return version
	}
	return min(version, h.currentTerm().Mark.Position)
}

// common returns the last position that a client's history shares with this one. It refuses a client that has used a
// later primary: this site is then an old primary, superseded by a forced promotion, or was restored from a backup.
func (h history) common(s api.AttachState) (events.Position, error) {
	end, found := h.endOf(s.Seen.Tag())
	switch {
	case s.History == "": // a new client
		return h.end, nil
	case s.History != h.id:
		return 0, fault.New(fault.SplitBrain, "it is another directory than the one of this name that the client has used")
	case h.hasReused(s):
		return 0, fault.New(fault.SplitBrain, "the client has been at position %v, which stands for other changes here, as after a restore", s.Seen)
	case found:
		return min(s.Seen, end), nil
	}
	if end, diverged := h.divergedFrom(s); diverged {
		// The directory may have moved several times since it passed over the client's tag. What it wrote under higher tags
		// is not shared with the client either.
		return min(end, h.endBelow(s.Seen.Tag())), nil
	}
	return 0, fault.New(fault.SplitBrain, "the client has been at position %v, which the history here does not lead to", s.Seen)
}

// probe describes this history to a client that is choosing among sites, without admitting the client. s is what the
// client has stored about the history. The reply lists the first claim and each claim that changed the primary site, by
// their [rank], and has the last position that the client's history shares with this one. probe fails if the client has
// used another directory of this name, or a later primary.
func (h history) probe(s api.AttachState) (reply api.AttachReply, err error) {
	reply.State = h.stateForClient(h.end)
	reply.Forced = h.latestExcept(keepsPrimary).Reason == events.TagForced
	for i, t := range h.tags {
		if i == 0 || !keepsPrimary(t) {
			reply.Promotions = append(reply.Promotions, rank(t))
		}
	}
	reply.Common, err = h.common(s)
	return reply, err
}

// lostBeyondReplay returns the reason for evicting a client that cannot replay all that the journal lacks. last is its
// last request in the journal, and its own log has only the requests after floor.
func lostBeyondReplay(last, floor uint64) string {
	return fmt.Sprintf("the journal has lost its requests from %d on, and it has kept only those after %d", last+1, floor)
}

// ForcedLead is the number of tags that a forced promotion skips: enough for 256 claims. The lost primary may have
// claimed tags that never arrived, and a recovery assumes that the lower of two versions is the earlier.
const ForcedLead = 256 * (events.MaxSiteNumber + 1)
