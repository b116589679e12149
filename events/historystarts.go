package events

import (
	"slices"
	"strings"
)

// historyStartsMax limits the restore points that are retained for one follower.
const historyStartsMax = 64

// HistoryStarts lists, for some copies of a directory, the position after which each can replay its own journal. Such a
// copy's history begins at the next restore point. It is text, positions as TAG.ENTRY separated by spaces, so that it
// fits into a header and facts stay comparable.
type HistoryStarts string

// HistoryStartsOf returns the positions sorted and without duplicates. If there are too many, it keeps the newest.
func HistoryStartsOf(positions []Position) HistoryStarts {
	positions = slices.Compact(slices.Sorted(slices.Values(positions)))
	var words []string
	for _, p := range positions[max(0, len(positions)-historyStartsMax):] {
		words = append(words, p.String())
	}
	return HistoryStarts(strings.Join(words, " "))
}

// Positions parses the list, and skips malformed elements.
func (s HistoryStarts) Positions() (all []Position) {
	for word := range strings.FieldsSeq(string(s)) {
		if p, err := ParsePosition(word); err == nil {
			all = append(all, p)
		}
	}
	return all
}
