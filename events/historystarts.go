package events

import (
	"slices"
	"strings"
)

// historyStartsMax bounds the restore points that one follower can have kept.
const historyStartsMax = 64

// HistoryStarts lists, for some copies of a directory, the position after which each can replay its own journal. Such a
// copy's history begins at the next restore point. It is text, TAG.ENTRY with blanks between, so that it fits into a
// header and facts stay comparable.
type HistoryStarts string

// HistoryStartsOf lists each position once, in order; of too many, the newest.
func HistoryStartsOf(positions []Position) HistoryStarts {
	positions = slices.Compact(slices.Sorted(slices.Values(positions)))
	var words []string
	for _, p := range positions[max(0, len(positions)-historyStartsMax):] {
		words = append(words, p.String())
	}
	return HistoryStarts(strings.Join(words, " "))
}

// Positions skips what is no position.
func (s HistoryStarts) Positions() (all []Position) {
	for word := range strings.FieldsSeq(string(s)) {
		if p, err := ParsePosition(word); err == nil {
			all = append(all, p)
		}
	}
	return all
}
