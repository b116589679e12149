package journal

import (
	"cmp"
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

// history is what tells which of the positions that a client has seen are still in the directory.
type history struct {
	id   string
	tags []events.TagClaimed // oldest first; there is one at least
	end  events.Position
}

// endOf returns the last position of a tag, if the history has that.
func (h history) endOf(tag events.Tag) (events.Position, bool) {
	i, found := slices.BinarySearchFunc(h.tags, tag, func(t events.TagClaimed, tag events.Tag) int { return cmp.Compare(t.Tag, tag) })
	if found && i+1 < len(h.tags) {
		return h.tags[i+1].Predecessor.Position, true
	}
	return h.end, found
}

func (h history) has(p events.Position) bool {
	end, found := h.endOf(p.Tag())
	return found && p <= end
}

// routine reports whether a claim goes on at the same site, and with all that came before.
func routine(t events.TagClaimed) bool {
	return t.Reason == events.TagOpened || t.Reason == events.TagFull || t.Reason == events.TagReset
}

// keepsPrimary reports whether the site that was primary before a claim stays so.
func keepsPrimary(t events.TagClaimed) bool { return routine(t) || t.Reason == events.TagLost }

// latestBut returns the last claim that is not passed over, or else the first.
func (h history) latestBut(passed func(events.TagClaimed) bool) events.TagClaimed {
	for _, t := range slices.Backward(h.tags) {
		if !passed(t) {
			return t
		}
	}
	return h.tags[0]
}

// reign returns the claim by which the directory came to this site, or went on there without what it had lost.
func (h history) reign() events.TagClaimed { return h.latestBut(routine) }

// standing returns what a client is to remember of this history when it has seen a position.
func (h history) standing(seen events.Position) api.ClientStanding {
	promotion := h.latestBut(keepsPrimary)
	return api.ClientStanding{History: h.id, Promotion: rank(promotion), Reign: rank(h.reign()), Seen: seen}
}

// rank orders the reigns of sites that have parted: it is the tag without [forcedLead].
func rank(reign events.TagClaimed) events.Tag {
	if reign.Reason == events.TagForced && reign.Tag-reign.Predecessor.Position.Tag() > forcedLead {
		return reign.Tag - forcedLead
	}
	return reign.Tag
}

// partedFrom returns where this history has gone on without the end of a client's: by a forced promotion, which may
// have missed a loss too, or by a loss at the client's own site. A loss elsewhere makes no site a successor.
func (h history) partedFrom(s api.ClientStanding) (end events.Position, parted bool) {
	for _, t := range slices.Backward(h.tags) {
		switch lost := t.Reason == events.TagLost; {
		case routine(t), lost && t.Tag.Site() != s.Reign.Site():
		case lost && t.Tag > s.Reign, t.Reason == events.TagForced && rank(t) > s.Promotion:
			end, parted = t.Predecessor.Position, true
		default:
			return end, parted
		}
	}
	return end, parted
}

// ancestry returns before which position all of the history is older than a version. That is the version itself, unless
// its tag never arrived and is higher than the one by which this site went on.
func (h history) ancestry(version events.Position) events.Position {
	if _, known := h.endOf(version.Tag()); known {
		return version
	}
	return min(version, h.reign().Mark.Position)
}

// common returns up to where the history that a client knows is this one. It refuses a client that was with a later
// primary: this one has come back from before a forced promotion, or from a backup.
func (h history) common(s api.ClientStanding) (events.Position, error) {
	end, found := h.endOf(s.Seen.Tag())
	switch {
	case s.History == "":
		return h.end, nil
	case s.History != h.id:
		return 0, fault.New(fault.SplitBrain, "it is another directory than the one of this name that the client has used")
	case found:
		return min(s.Seen, end), nil
	}
	if end, parted := h.partedFrom(s); parted {
		return end, nil
	}
	return 0, fault.New(fault.SplitBrain, "the client has been at position %v, which the history here does not lead to", s.Seen)
}

// probe describes this history to a client that chooses among sites, or refuses it as [history.common] does.
func (h history) probe(s api.ClientStanding) (reply api.AttachReply, err error) {
	reply.Standing = h.standing(h.end)
	for i, t := range h.tags {
		if i == 0 || !keepsPrimary(t) {
			reply.Promotions = append(reply.Promotions, rank(t))
		}
	}
	reply.Common, err = h.common(s)
	return reply, err
}

func lostBeyondReplay(last, floor uint64) string {
	return fmt.Sprintf("the journal has lost its requests from %d on, and it has kept only those after %d", last+1, floor)
}

// forcedLead is 256 generations. A forced promotion skips them, since the lost primary may have claimed tags that
// never arrived: a recovery takes the lower of two versions for the earlier.
const forcedLead = 256 * (events.MaxSiteNumber + 1)
