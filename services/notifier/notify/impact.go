package notify

import (
	"fmt"
	"strings"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

// namesShown bounds the guests that a line names.
const namesShown = 3

// guestsText returns, for a headline, the names of the guests or directories that a problem affects, or "" if there are
// no names.
func guestsText(i overview.Impact) string {
	names := overview.Some(i.Names, namesShown)
	switch {
	case !i.OnlyGuests:
		return names
	case len(i.Names) == 1:
		return "guest " + names
	}
	return "guests " + names
}

// impactLines returns the lines of a message that say which guests a problem affects, whether they run, and whether a
// replica protects them.
func impactLines(i overview.Impact, site string) []string {
	guests := "all of site " + site
	switch {
	case i.Groups == nil:
		return []string{"Guests: none is known to be affected, but site " + site + " has no report on any."}
	case i.OnlyGuests:
		guests = overview.Some(i.Names, namesShown)
	case i.Names != nil:
		guests = "those that use " + overview.Some(i.Names, namesShown)
	}
	var states []string
	for _, g := range i.Groups {
		switch text := activityText(g.GuestState); {
		case len(i.Groups) == 1:
			states = append(states, text)
		case g.Names == nil:
			states = append(states, "the others: "+text)
		default:
			states = append(states, overview.Some(g.Names, namesShown)+": "+text)
		}
	}
	return []string{
		"Guests: " + guests + ".",
		"Running: " + strings.Join(states, "; ") + ".",
		"Protected by a replica: " + protectionText(i.Replicas) + ".",
	}
}

// sideLines returns two lines for a message about a split brain, which say what data only each of the two sides has. It
// returns nothing for any other problem. It also returns nothing if several directories are split, because the command
// in the message's advice compares those.
func sideLines(c overview.Cause, s overview.Survey) (all []string) {
	row, found := lists.Find(s.Rows, func(row overview.Row) bool { return row.Directory == c.Warnings[0].Directory })
	isOneSplit := c.Condition == condition.SplitBrain && len(c.Warnings) == 1
	if !isOneSplit || !found || row.Split == nil {
		return nil
	}
	return []string{
		"One version has " + overview.GivenUp(row.Split.Ours) + ".",
		"The other has " + overview.GivenUp(row.Split.Theirs) + ".",
	}
}

// activityText returns the answer to "Running:" in a message, for guests in the state s.
func activityText(s overview.GuestState) string {
	switch s.Activity {
	case overview.RunningTwice:
		return "at two hosts at once"
	case overview.Failing:
		return "with I/O errors"
	case overview.Paused:
		return "no, paused at host " + s.At
	case overview.Waiting:
		return "no, they cannot write to their disks"
	case overview.Off:
		return "no, off"
	case overview.Unserved:
		return "no, no site serves their disks"
	case overview.Unreachable:
		return "not known here"
	case overview.Running:
		return "yes, at host " + s.At
	case overview.Elsewhere:
		if s.At == "" {
			return "not interrupted by this, they use another site"
		}
		return "not interrupted by this, they use site " + s.At
	default:
		return "not interrupted"
	}
}

// protectionText returns the answer to "Protected by a replica:" in a message. c counts the affected directories that
// have a replica, that have none, and for which that is not known.
func protectionText(c api.Coverage) string {
	have := "yes, it is up to date"
	if c.OldestSeconds > overview.DefaultRPO.Seconds() {
		have = fmt.Sprintf("only up to %s ago, so a fail-over would lose what was written since", quantity.Age(c.OldestSeconds))
	}
	switch {
	case c.None == 0 && c.Unknown == 0 && c.Have > 0:
		return have
	case c.Have == 0 && c.Unknown == 0:
		return "no"
	case c.Have == 0 && c.None == 0:
		return "not known"
	}
	var parts []string
	for _, part := range []struct {
		count int
		text  string
	}{{c.None, "no"}, {c.Unknown, "not known"}, {c.Have, have}} {
		if part.count > 0 {
			parts = append(parts, quantity.Count(part.count, "directory", "directories")+": "+part.text)
		}
	}
	return strings.Join(parts, "; ")
}
