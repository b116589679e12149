package overview

import (
	"cmp"
	"slices"
)

// Or stands between the things of which one is to be done.
const Or = ", or "

// Attention is something that an operator should look at.
type Attention struct {
	What    string `json:"what"`
	Message string `json:"message"`
	Do      string `json:"do,omitempty"` // what helps, where that is known
}

// Rank says how bad something is: the least is shown first.
type Rank int

// The ranks.
const (
	Grave       Rank = iota // parted histories, errors, nobody there
	Broken                  // not followed, not held
	Busy                    // goes on by itself, and is not safe meanwhile
	Moving                  // on its way
	Lagging                 // lag, missing replicas, and journals that fill
	Undelivered             // what listeners were not told
	Noted                   // nothing is at risk: it is shown, and no check counts it
)

// Warning is an attention with its rank.
type Warning struct {
	Rank Rank
	Attention
}

// Critical reports whether data is unprotected or not served until somebody acts; the other ranks are warnings.
func (r Rank) Critical() bool { return r <= Broken }

// Sum puts the worst first, leaves the others in order, and tells of a thing once that several
// directories worry about.
func Sum(all []Warning) []Warning {
	told := make(map[Warning]bool, len(all))
	once := slices.DeleteFunc(all, func(w Warning) bool {
		known := told[w]
		told[w] = true
		return known
	})
	slices.SortStableFunc(once, func(x, y Warning) int { return cmp.Compare(x.Rank, y.Rank) })
	return once
}
