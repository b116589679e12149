package repo

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
)

// clockSkewMax is how far two clocks may differ, and still count as agreeing.
const clockSkewMax = 5 * time.Second

// momentsAround returns the restorable states of b's directory, sorted by position: the complete backups in whole, and
// the moments of the continuous backups in trees. It omits the states that b's history has discarded, as at a fail-over
// that lost writes.
func momentsAround(b Backup, whole []Listed, trees []*Tree) (all []Moment) {
	// A backup of release 0.3.0 has no history ID. Other backups may be of a namesake, so positions cannot be compared.
	if b.History == "" {
		return nil
	}
	for _, l := range whole {
		if l.State == Complete && l.History == b.History {
			all = append(all, Moment{ID: l.ID, Position: l.Position, Time: l.Time})
		}
	}
	for _, t := range trees {
		if t.base.History == b.History {
			all = append(all, t.Moments()...)
		}
	}
	slices.SortStableFunc(all, func(a, b Moment) int { return cmp.Compare(a.Position, b.Position) })

	// A moment is on a branch that b has left if one of b's claims continues from before it, and has a higher tag.
	return slices.DeleteFunc(all, func(m Moment) bool {
		return slices.ContainsFunc(b.Claims, func(c Claim) bool { return c.After < m.Position && m.Position.Tag() < c.Tag })
	})
}

// disorder checks whether wrong clocks may have misled the choice of a backup by time. It returns an explanation for
// the user, or "" if the timestamps give no reason for doubt. all are the directory's restorable moments, sorted by
// position, and chosen is the position of the chosen one. reaches reports whether a timestamp is not after the time
// that the user has asked for.
func disorder(all []Moment, chosen events.Position, reaches func(events.Instant) bool, now events.Instant) string {
	i := slices.IndexFunc(all, func(m Moment) bool { return !reaches(m.Time) })
	if i < 0 {
		return ""
	}

	// first is the first moment that is too late for the time asked for. Its stamp is in doubt if a moment at a later
	// position, or the present, is clearly earlier.
	first := all[i]
	contradicts := func(m Moment) bool { return first.Time.Sub(m.Time) > clockSkewMax }
	if !slices.ContainsFunc(all[i:], contradicts) && !contradicts(Moment{Time: now}) {
		return ""
	}
	if first.Position > chosen {
		return fmt.Sprintf("the next, %s, is stamped %s, but may be older than the time asked for", first.ID, timeText(first.Time))
	}
	return fmt.Sprintf("%s comes before it, but is stamped %s", first.ID, timeText(first.Time))
}
