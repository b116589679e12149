package overview

import (
	"cmp"
	"slices"
)

// Or separates alternative hints.
const Or = ", or "

// Attention is something that an operator should look at.
type Attention struct {
	What    string `json:"what"`
	Message string `json:"message"`
	Do      string `json:"do,omitempty"` // the remedy, if one is known
}

// Rank is the severity of a warning. The lowest value is the worst, and is shown first.
type Rank int

// The ranks.
const (
	Grave       Rank = iota // diverged histories, errors, no quorum
	Broken                  // not followed, not hosted
	Busy                    // resolves on its own, but the data is not safe meanwhile
	Moving                  // being moved
	Lagging                 // lag, missing replicas, and journals that fill
	Undelivered             // events that were not delivered
	Noted                   // nothing is at risk: it is shown, and no check counts it
)

// Warning is an [Attention] with its rank.
type Warning struct {
	Rank Rank
	Attention
}

// Critical reports whether data is unprotected or not served until an operator acts.
func (r Rank) Critical() bool { return r <= Broken }

// Merge removes duplicate warnings, which several directories may yield, and stably sorts the worst first.
func Sum(all []Warning) []Warning {
	seen := make(map[Warning]bool, len(all))
	once := slices.DeleteFunc(all, func(w Warning) bool {
		known := seen[w]
		seen[w] = true
		return known
	})
	slices.SortStableFunc(once, func(x, y Warning) int { return cmp.Compare(x.Rank, y.Rank) })
	return once
}
