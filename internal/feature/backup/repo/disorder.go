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

// momentsAround returns the backups and moments of b's directory by position, without the branches that b has left.
func momentsAround(b Backup, whole []Listed, trees []*Tree) (all []Moment) {
	if b.History == "" { // release 0.3.0: its positions may be those of a namesake
		return nil
	}
	for _, l := range whole {
		if l.State == Complete && l.History == b.History {
			all = append(all, Moment{l.ID, l.Position, l.Time})
		}
	}
	for _, t := range trees {
		if t.base.History == b.History {
			all = append(all, t.Moments()...)
		}
	}
	slices.SortStableFunc(all, func(a, b Moment) int { return cmp.Compare(a.Position, b.Position) })
	return slices.DeleteFunc(all, func(m Moment) bool {
		return slices.ContainsFunc(b.Claims, func(c Claim) bool { return c.After < m.Position && m.Position.Tag() < c.Tag })
	})
}

// disorder says why the choice of a position by time is in doubt, or returns "". all are ordered by position.
func disorder(all []Moment, chosen events.Position, reaches func(events.Instant) bool, now events.Instant) string {
	i := slices.IndexFunc(all, func(m Moment) bool { return !reaches(m.Time) })
	if i < 0 {
		return ""
	}
	first := all[i]
	switch contradicts := func(m Moment) bool { return first.Time.Sub(m.Time) > clockSkewMax }; {
	case !slices.ContainsFunc(all[i:], contradicts) && !contradicts(Moment{Time: now}):
		return ""
	case first.Position > chosen:
		return fmt.Sprintf("the next, %s, is stamped %s, but may be older than the time asked for", first.ID, timeText(first.Time))
	}
	return fmt.Sprintf("%s comes before it, but is stamped %s", first.ID, timeText(first.Time))
}
