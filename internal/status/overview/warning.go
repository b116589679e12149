package overview

import (
	"cmp"
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/status/condition"
)

// Or separates alternative hints.
const Or = ", or "

// Attention is something that an operator should look at. Its keys are part of the interface.
type Attention struct {
	// What is the subject. With Condition it identifies the problem over time, so it must not contain a changing figure.
	What      string             `json:"what"`
	Message   string             `json:"message"`
	Do        string             `json:"do,omitempty"` // the remedy, if one is known
	Condition condition.Name     `json:"condition"`
	Severity  condition.Severity `json:"severity"`
}

// Warning is a condition that holds for a subject. Only [Warn] makes one.
type Warning struct {
	Rank condition.Rank
	Attention
	// Directory is set if the warning concerns one directory, and ID too if it is known.
	Directory string
	ID        events.DirectoryID
}

// Warn returns a warning with the rank and the severity of its condition.
func Warn(c condition.Name, what, message, do string) Warning {
	rank := c.Row().Rank
	return Warning{Rank: rank, Attention: Attention{What: what, Message: message, Do: do, Condition: c, Severity: rank.Severity()}}
}

// In returns the warning as one that concerns a directory.
func (w Warning) In(directory string, id events.DirectoryID) Warning {
	w.Directory, w.ID = directory, id
	return w
}

// warning returns a warning whose subject is the directory.
func (row Row) warning(c condition.Name, do, format string, args ...any) Warning {
	return Warn(c, row.Directory, fmt.Sprintf(format, args...), do).In(row.Directory, row.ID)
}

// Merge removes duplicate warnings, which several directories may yield, and stably sorts the worst first. It modifies
// all in place.
func Merge(all []Warning) []Warning {
	seen := make(map[Warning]bool, len(all))
	once := slices.DeleteFunc(all, func(w Warning) bool {
		known := seen[w]
		seen[w] = true
		return known
	})
	order := func(w Warning) condition.Rank {
		if w.Condition == condition.GuestRunsTwice { // that choice comes before the remedy for its split brain
			return w.Rank - 1
		}
		return w.Rank
	}
	slices.SortStableFunc(once, func(x, y Warning) int { return cmp.Compare(order(x), order(y)) })
	return once
}
