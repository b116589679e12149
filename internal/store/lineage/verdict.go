package lineage

import "tidemark/events"

// Decision is what a copy does about a source that it is to follow.
type Verdict string

// The decisions, as seen from the copy, which is called ours.
const (
	Follow Verdict = "follow"
	// Rewind means that the copy first drops its history after the common mark. That consists only of claims, so its
	// images do not change.
	GiveUp    Verdict = "give_up"
	Await     Verdict = "await" // the source must first catch up with the copy
	Parted    Verdict = "parted"
	Forgotten Verdict = "forgotten" // the tags that would decide are forgotten
	Foreign   Verdict = "foreign"   // it is another directory of that name
)

// Authority is a source's relation to the primary.
type Authority uint8

// The authorities of sources.
const (
	Alone Authority = iota // it has no contact with a primary, so no site depends on its claims
	Hears                  // it follows the primary, and holds a prefix of its history
	Owns                   // it is the primary
)

// Decide returns what ours does about theirs, based on tags and ends rather than messages.
//
// Only entries can be lost, never claims that no entry follows. So if two histories have diverged by claims alone, a
// primary's wins, else the one with more entries, else the one with later claims. That is a total order of histories
// ([Less]), so copies that follow each other converge on one, and none oscillates.
func Decide(ours, theirs History, r Relation, source Authority) Verdict {
	switch r.Kind {
	case Same, Behind:
		return Follow
	case Ahead:
		return ahead(theirs, r, source)
	case Diverged:
		return diverged(ours, theirs, r, source)
	case OtherLife:
		return Foreign
	case Unknown:
	}
	return Forgotten
}

// ahead decides about a source whose history is a prefix of ours. It may soon receive, or apply, what its owner has
// added since. It never receives claims that another site made over that owner.
func ahead(theirs History, r Relation, source Authority) Verdict {
	owner := theirs.owner()
	switch {
	case source > Alone && owner != "" && r.Ours.ClaimsOnly() && r.Ours.startsElsewhere(owner):
		return GiveUp
	case source == Owns:
		return Follow
	}
	return Await
}

func diverged(ours, theirs History, r Relation, source Authority) Verdict {
	switch {
	case !r.Exact:
		return Parted
	case r.Ours.ClaimsOnly() && (source > Alone || !r.Theirs.ClaimsOnly() || Less(ours.End, theirs.End)):
		return GiveUp
	case r.Theirs.ClaimsOnly() && source == Alone:
		return Await
	}
	return Parted
}

// startsElsewhere reports whether the first of the tags was claimed by another site.
func (r Rest) startsElsewhere(site string) bool { return len(r.Tags) > 0 && r.Tags[0].Site != site }

// owner returns the site that claimed a history's last tag, or "" if that was a demotion.
func (h History) owner() string {
	if n := len(h.Tags); n > 0 && h.Tags[n-1].Reason != events.TagDemoted {
		return h.Tags[n-1].Site
	}
	return ""
}

// Less reports whether a copy that ends at a holds less than one that ends at b. Within one history, that is the
// earlier end.
func Less(a, b events.Mark) bool {
	if a.Entries != b.Entries {
		return a.Entries < b.Entries
	}
	return a.Position < b.Position
}
