package overview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// GivenUp describes what is lost if one side of a split brain is given up: the duration and size of the writes that
// only this side has, and the guests or clients that use it.
func GivenUp(side api.SplitSide) string {
	if len(side.Users) > 0 {
		return changesText(side) + ", in use by " + UsersText(side)
	}
	return changesText(side)
}

// UsersText names the guests and clients that use one side of a split brain, or returns "" if there are none. The names
// may come from another site, and end up in the comment of a shell command. So every character that a shell could act
// on is replaced with an underscore.
func UsersText(side api.SplitSide) string {
	if side.InUse() && len(side.Users) == 0 {
		return "unknown"
	}
	users := fmt.Sprintf("%.100s", oneLine(Some(side.Users, 1)))
	return strings.Map(func(r rune) rune {
		if unicode.IsLetter(r) || unicode.IsDigit(r) || strings.ContainsRune(" ._:@/-", r) {
			return r
		}
		return '_'
	}, users)
}

// SidesFor returns which side of a split brain is kept and which is given up if the history of the site keep is chosen.
func SidesFor(s *api.Split, keep string) (kept, givenUp api.SplitSide) {
	if keep == s.Ours.Site {
		return s.Ours, s.Theirs
	}
	return s.Theirs, s.Ours
}

// SparingUse returns a copy of the split brain s that does not advise giving up a side that guests use. It looks at the
// side that the first choice would give up. If only that side is in use, the two choices are swapped, and the new first
// choice is advised if it loses no changes. Neither side is advised if it would lose changes, if both sides are in use,
// or if the users of that side are unknown. s.Keep is then empty, and s.Why says why.
func SparingUse(s api.Split) *api.Split {
	choices := slices.Clone(s.Choices)
	if len(choices) < 2 {
		return &s
	}
	kept, givenUp := SidesFor(&s, choices[0].Keep)
	doubt := func(why string) {
		if s.Keep != "" { // an earlier doubt keeps its reason
			s.Keep = ""
			s.Why = why
		}
	}
	switch {
	case !givenUp.InUse(): // the advice stays
	case !givenUp.UsersKnown:
		doubt(givenUp.Site + " has not said whether guests use it")
	case kept.InUse():
		doubt("guests may use both sites")
	default: // only the side that would be given up is in use
		slices.Reverse(choices)
		s.SetChoices(choices...)
		if kept.Entries == 0 {
			s.Keep = givenUp.Site
			s.Why = "guests use only " + givenUp.Site
		} else {
			doubt("guests use only " + givenUp.Site + ", but " + kept.Site + " has changes that it lacks")
		}
	}
	return &s
}

// changesText describes the duration and size of the changes that only one side of a split brain has.
func changesText(side api.SplitSide) string {
	switch {
	case side.Unmeasured:
		return "an unknown amount at " + side.Site
	case side.Entries == 0:
		return "nothing at " + side.Site + ": 0s, 0B"
	case side.Writes.Until == 0 && side.Objects == 0: // no data has changed
		return fmt.Sprintf("0s of writes and %s of other changes at %s", quantity.Size(side.Bytes), side.Site)
	}
	return fmt.Sprintf("%s of writes, %s, at %s", PeriodText(side.Writes), quantity.Size(side.Bytes), side.Site)
}

// PeriodText formats the length of a period in which something was written, which is never "0s".
func PeriodText(p api.Period) string {
	if p.From == 0 {
		return "an unknown time"
	}
	return max(p.Until.Sub(p.From).Round(time.Second), time.Second).String()
}

// FailbackHint returns the command that ends a split brain and also moves the directory back to this site. It is empty
// unless the other site was promoted over this one, and is the side to keep.
func FailbackHint(directory string, s *api.Split) hints.Advice {
	wasPrimary := s.Ours.Primary || slices.ContainsFunc(s.Ours.Tags, func(t api.SplitTag) bool { return t.Site == s.Ours.Site })
	advisesTheirs := s.Keep == s.Theirs.Site && s.Theirs.Primary
	promotedOverUs := s.Theirs.Promoted > max(s.Ours.Promoted, s.Ours.Writes.Until)
	if !wasPrimary || !advisesTheirs || !promotedOverUs {
		return nil
	}
	return hints.Advice{{
		Steps:  hints.Line{hints.Here("failback", hints.Directory(directory))},
		Effect: prose.Sprintf("does the same as the first choice, and then makes %s the primary", s.Ours.Site),
	}}
}

// splitHint returns the commands that resolve a split brain. If it is not clear which side is wanted, the first command
// only shows both.
func (row Row) splitHint() hints.Advice {
	s := row.Split
	if s == nil || len(s.Choices) == 0 {
		return hints.Do("see how", row.show("").Steps...)
	}
	choices := lists.Map(s.Choices, func(c api.SplitChoice) hints.Remedy { return c.Remedy })
	if s.Keep == "" {
		return slices.Insert(choices, 0, row.show("shows both sides: "+cmp.Or(s.Why, "compare them first")))
	}
	return append(choices, FailbackHint(row.Directory, s)...)
}
