package lineage

import (
	"slices"

	"github.com/cespare/xxhash/v2"

	"tidemark/events"
)

// History is one side's knowledge of a directory's history.
type History struct {
	// ID distinguishes directories that had the same name at different times. It is empty if unknown.
	ID string
	// Tags are the claims, oldest first. The oldest may be forgotten; none is left out
	// between the first and the last.
	Tags []events.TagClaimed
	// End is where the history ends; zero for one that holds nothing.
	End events.Mark
}

// Kind is how two histories are related.
type Kind string

// The kinds of relations, as seen from ours.
const (
	Same     Kind = "same"
	Lagging  Kind = "behind"   // theirs continues ours
	Ahead    Kind = "ahead"    // ours continues theirs
	Diverged Kind = "diverged" // each has messages that the other lacks
	// Unknown means that the deciding tags are forgotten. That is not a split brain, but a side that lacks entries must be
	// synced again.
	Unknown        Kind = "unknown"
	OtherDirectory Kind = "other_life" // two directories with the same name and nothing in common
)

// Relation is the result of [Compare].
type Relation struct {
	Kind Kind
	// Common is the last mark that both histories contain. For diverged histories without Exact it is only a mark at or
	// before that, or zero if none is known.
	Common events.Mark
	Exact  bool
	// Ours and Theirs are each side's part after Common.
	Ours, Theirs Suffix
}

// Suffix is the part of a history that the other one lacks.
type Suffix struct {
	Tags []events.TagClaimed // as far as they are known, oldest first
	// Entries and Bytes are counted as journals do: claims are not entries.
	Entries, Bytes uint64
}

// Compare returns how this copy's history (ours) is related to another copy's history (theirs): whether they are the
// same, one continues the other, or they have diverged, and after which mark.
func Compare(ours, theirs History) Relation {
	empty := ours.End == (events.Mark{}) || theirs.End == (events.Mark{})
	otherID := ours.ID != "" && theirs.ID != "" && ours.ID != theirs.ID
	if !empty && otherID {
		return relation(OtherDirectory, ours, theirs, events.Mark{}, true)
	}
	inTheirs := theirs.contains(ours.end())
	inOurs := ours.contains(theirs.end())
	switch {
	case inTheirs == yes && inOurs == yes:
		return relation(Same, ours, theirs, ours.End, true)
	case inTheirs == yes:
		return relation(Lagging, ours, theirs, ours.End, true)
	case inOurs == yes:
		return relation(Ahead, ours, theirs, theirs.End, true)
	case inTheirs == no && inOurs == no:
		common, exact := divergencePoint(ours, theirs)
		return relation(Diverged, ours, theirs, common, exact)
	}
	return relation(Unknown, ours, theirs, events.Mark{}, false)
}

// Covers reports whether h is known to contain all of other.
func (h History) Covers(other History) bool {
	kind := Compare(other, h).Kind
	return kind == Same || kind == Lagging
}

// Lacks reports whether the history is known not to contain the position at, even if more entries are added to its last
// tag.
func (h History) Lacks(at events.Position) bool {
	i, found := h.find(at.Tag())
	switch {
	case found: // it is lacking if a later claim has ended that tag before the position
		return i+1 < len(h.Tags) && at > h.exit(i).Position
	case i > 0: // only the oldest tags are forgotten, so a missing tag after a known one was never in this history
		return true
	default: // the tag precedes the known ones
		return len(h.Tags) > 0 && at > h.Tags[0].Predecessor.Position
	}
}

// relation returns a [Relation] of a kind, with the part of each history that comes after their common mark.
func relation(kind Kind, ours, theirs History, common events.Mark, exact bool) Relation {
	return Relation{Kind: kind, Common: common, Exact: exact, Ours: ours.after(common), Theirs: theirs.after(common)}
}

// ClaimsOnly reports whether this end of a history consists only of claims, and so leaves the images unchanged. A claim
// that was made after a loss of journal entries does not qualify, because the images may contain some of the lost
// writes.
func (s Suffix) ClaimsOnly() bool {
	lost := slices.ContainsFunc(s.Tags, func(t events.TagClaimed) bool { return t.Reason == events.TagLost })
	return s.Entries == 0 && s.Bytes == 0 && !lost
}

// answer is a three-valued result, because part of a history may be forgotten.
type answer uint8

const (
	unknown answer = iota
	yes
	no
)

// point is a mark with the claim of its tag, if that is known.
type point struct {
	mark  events.Mark
	claim *events.TagClaimed
}

// end returns the point at which the history ends.
func (h History) end() point {
	if n := len(h.Tags); n > 0 && h.Tags[n-1].Tag == h.End.Position.Tag() {
		return point{h.End, &h.Tags[n-1]}
	}
	return point{mark: h.End}
}

// contains reports whether the history passes through a point, which is a mark of another history with the claim of the
// mark's tag, if that is known. The answer is unknown if the claims that would decide are forgotten. A history stores
// no chains of single entries, but it does not need them: a claim's chain covers everything before the claim, and a tag
// has one writer, whose entries are sequential. So two histories with the same claim have the same entries in that tag,
// as far as both go.
func (h History) contains(p point) answer {
	at := p.mark.Position
	if p.mark == (events.Mark{}) {
		return yes
	}
	i, found := h.find(at.Tag())
	if !found {
		if i > 0 {
			return no // only the oldest tags are forgotten, so a missing tag after a known one was never in this history
		}
		return h.containsForgotten(p.mark)
	}
	claim := h.Tags[i].Mark
	exit := h.exit(i)
	switch {
	case p.claim != nil && !p.claim.Mark.Same(claim): // the tag was claimed twice
		return no
	case p.mark.Same(exit), p.mark.Same(claim):
		return yes
	case at >= exit.Position, at == claim.Position: // beyond the exit, or at either end with another chain
		return no
	case p.claim != nil: // inside the tag, under the same claim
		return yes
	}
	return unknown
}

// containsForgotten reports whether the history passes through a mark whose tag is older than all tags that the history
// remembers. The only mark known from that time is the predecessor of the oldest remembered claim, or the history's end
// if it remembers no claim. Tags only grow, so the history has nothing between that mark and that claim. For an earlier
// mark, the answer is unknown.
func (h History) containsForgotten(m events.Mark) answer {
	last := h.End
	if len(h.Tags) > 0 {
		last = h.Tags[0].Predecessor
	}
	switch {
	case m.Same(last):
		return yes
	case m.Position >= last.Position:
		return no
	}
	return unknown
}

// find returns the place of a tag in Tags, or that of the next higher one, and whether the history has the tag.
func (h History) find(tag events.Tag) (int, bool) {
	return slices.BinarySearchFunc(h.Tags, tag, func(t events.TagClaimed, tag events.Tag) int {
		return int(int64(t.Tag) - int64(tag))
	})
}

// exit returns where a history leaves its i-th tag, or ends in it.
func (h History) exit(i int) events.Mark {
	if i+1 < len(h.Tags) {
		return h.Tags[i+1].Predecessor
	}
	return h.End
}

// after returns the part of a history after one of its marks.
func (h History) after(m events.Mark) Suffix {
	i, _ := h.find(m.Position.Tag() + 1)
	return Suffix{
		Tags:    slices.Clone(h.Tags[i:]),
		Entries: h.End.Entries - min(m.Entries, h.End.Entries),
		Bytes:   h.End.Bytes - min(m.Bytes, h.End.Bytes),
	}
}

// divergencePoint returns the last mark that two diverged histories have in common. It finds the last tag that both
// have, and takes the earlier of the two marks at which they leave that tag or end in it. If exact is false, common is
// only some mark at or before the divergence, or zero if no common mark is known.
func divergencePoint(ours, theirs History) (common events.Mark, exact bool) {
	for i := len(ours.Tags) - 1; i >= 0; i-- {
		j, found := theirs.find(ours.Tags[i].Tag)
		if !found || !theirs.Tags[j].Mark.Same(ours.Tags[i].Mark) {
			continue
		}
		ourExit := ours.exit(i)
		theirExit := theirs.exit(j)
		switch {
		case ourExit.Position < theirExit.Position:
			return ourExit, true
		case theirExit.Position < ourExit.Position:
			return theirExit, true
		case ourExit.Same(theirExit):
			return ourExit, true
		}
		return ours.Tags[i].Mark, false // one tag with two histories, which no correct writer produces
	}

	// They have no known claim in common.
	if m, ok := branchesOff(ours, theirs); ok {
		return m, true
	}
	return branchesOff(theirs, ours)
}

// branchesOff reports whether two histories diverge right before the oldest known claim of h: the history other
// contains the mark that this claim continues, but not the claim itself. If so, branchesOff also returns that mark.
func branchesOff(h, other History) (events.Mark, bool) {
	if len(h.Tags) == 0 {
		return events.Mark{}, false
	}
	first := &h.Tags[0]
	lacksClaim := other.contains(point{mark: first.Mark, claim: first}) == no
	if !lacksClaim || other.contains(point{mark: first.Predecessor}) != yes {
		return events.Mark{}, false
	}
	return first.Predecessor, true
}

// Decision is what a copy does about a source that it is to follow.
type Decision string

// The decisions, as seen from the copy, which is called ours.
const (
	Follow Decision = "follow"
	// Rewind means that the copy first drops its history after the common mark. That consists only of claims, so its
	// images do not change.
	Rewind     Decision = "give_up"
	Await      Decision = "await" // the source must first catch up with the copy
	SplitBrain Decision = "parted"
	Forgotten  Decision = "forgotten" // the tags that would decide are forgotten
	Foreign    Decision = "foreign"   // it is another directory of that name
)

// Authority is a source's relation to the primary.
type Authority uint8

// The authorities of sources.
const (
	Isolated       Authority = iota // it has no contact with a primary, so no site depends on its claims
	FollowsPrimary                  // it follows the primary, and holds a prefix of its history
	IsPrimary                       // it is the primary
)

// Decide returns what a copy with the history ours does about a source with the history theirs, which it is to follow.
// r is the result of [Compare] for the two, so the decision rests on tags and ends rather than messages.
//
// Dropping claims that no entry follows loses no data. So if a side has only such claims after the divergence, it can
// give way. The history of a source that is or follows a primary wins. Otherwise the history with more entries wins,
// and then the one with later claims. That is a total order of histories ([Less]), so copies that follow each other
// converge on one history, and none oscillates.
func Decide(ours, theirs History, r Relation, source Authority) Decision {
	switch r.Kind {
	case Same, Lagging:
		return Follow
	case Ahead:
		return decideAhead(theirs, r, source)
	case Diverged:
		return decideDiverged(ours, theirs, r, source)
	case OtherDirectory:
		return Foreign
	case Unknown:
	}
	return Forgotten
}

// decideAhead decides what a copy does about a source whose history, theirs, is a prefix of the copy's own. Usually the
// source will soon receive or apply the rest from its owner, so the copy waits, or follows at once if the source is the
// primary. But if the rest consists only of claims with which another site superseded that owner, the source will never
// receive them. The copy then drops those claims, unless the source has no contact with a primary.
func decideAhead(theirs History, r Relation, source Authority) Decision {
	owner := theirs.owner()
	onlySuperseded := owner != "" && r.Ours.ClaimsOnly() && r.Ours.startsElsewhere(owner)
	switch {
	case source > Isolated && onlySuperseded:
		return Rewind
	case source == IsPrimary:
		return Follow
	}
	return Await
}

// decideDiverged decides what a copy with the history ours does about a source whose history, theirs, has diverged from
// it. If the copy has only claims after the common mark, and the source's history takes precedence, the copy drops
// those claims. Otherwise, if the source has only claims there and no contact with a primary, the copy waits for the
// source to give way. Anything else is a split brain.
func decideDiverged(ours, theirs History, r Relation, source Authority) Decision {
	if !r.Exact {
		return SplitBrain
	}
	theirsWins := source > Isolated || !r.Theirs.ClaimsOnly() || Less(ours.End, theirs.End)
	switch {
	case r.Ours.ClaimsOnly() && theirsWins:
		return Rewind
	case r.Theirs.ClaimsOnly() && source == Isolated:
		return Await
	}
	return SplitBrain
}

// startsElsewhere reports whether the first of the tags was claimed by another site.
func (s Suffix) startsElsewhere(site string) bool { return len(s.Tags) > 0 && s.Tags[0].Site != site }

// owner returns the site that claimed a history's last tag, or "" if that was a demotion.
func (h History) owner() string {
	if n := len(h.Tags); n > 0 && h.Tags[n-1].Reason != events.TagDemoted {
		return h.Tags[n-1].Site
	}
	return ""
}

// Less reports whether a copy that ends at the mark a holds less than a copy that ends at the mark b: fewer entries, or
// as many entries and an earlier position. If both copies have the same history, that is the copy which ends earlier.
func Less(a, b events.Mark) bool {
	if a.Entries != b.Entries {
		return a.Entries < b.Entries
	}
	return a.Position < b.Position
}

// ExactVersions returns the range (after, upTo] in which equal versions of an object prove equal content in the copies
// with these two histories.
//
// The range ends with the common part of the histories, because each side may have used the later tags for other
// entries. It begins at the last claim that was made after a loss of journal entries, because an image with an older
// version may contain some of the lost writes. A forgotten claim may have followed a loss too, so the range begins no
// earlier than each side's oldest known claim. The exception is the first claim of a cloned directory, before which
// nothing is forgotten.
func ExactVersions(ours, theirs History) (after, upTo events.Position) {
	for _, h := range []History{ours, theirs} {
		for i, t := range h.Tags {
			mayFollowForgotten := i == 0 && t.Predecessor.Chain != CloneChain(h.ID)
			if mayFollowForgotten || t.Reason == events.TagLost {
				after = max(after, t.Predecessor.Position)
			}
		}
	}
	return after, Compare(ours, theirs).Common.Position
}

// CloneChain returns the chain of the mark at which the history of a cloned directory begins. id is the [History].ID of
// the clone.
func CloneChain(id string) events.Chain { return events.Chain(xxhash.Sum64String(id)) }
