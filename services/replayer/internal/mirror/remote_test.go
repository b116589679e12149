package mirror

import (
	"testing"

	"tidemark/events"
)

func TestWhichSiteIsBetterFollowed(t *testing.T) {
	holding := func(p events.Position, entries uint64) events.Mark { return events.Mark{Position: p, Entries: entries} }
	order := []candidate{
		{primary: true},
		{inContact: true, applied: holding(7, 3)},
		{inContact: true, applied: holding(5, 3)},
		{inContact: true, applied: holding(8, 2)}, // later claims, and fewer entries
		{applied: holding(9, 9)},
		{applied: holding(8, 9)},
	}
	for i, a := range order {
		for k, b := range order {
			if got := a.beats(b); got != (i < k) {
				t.Errorf("%+v beats %+v: %v", a, b, got)
			}
		}
	}
}
