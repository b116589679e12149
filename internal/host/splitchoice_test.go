package host

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestPreferredSideIsTheSameAtBothSites(t *testing.T) {
	t.Parallel()
	type side struct {
		primary           bool
		promoted, written events.Instant
	}
	for name, c := range map[string]struct {
		east, west side
		keep       string
		sure       bool
	}{
		"the usual disaster":                  {side{true, 0, 5}, side{true, 10, 20}, "west", true},
		"west has no guests yet":              {side{true, 0, 5}, side{true, 10, 0}, "west", true},
		"west was demoted with newer writes":  {side{true, 0, 5}, side{false, 10, 20}, "west", true},
		"the guests stayed at east":           {side{true, 0, 30}, side{true, 10, 0}, "east", true},
		"guests at both":                      {side{true, 0, 30}, side{true, 10, 20}, "west", false},
		"guests at both, then east demoted":   {side{false, 0, 15}, side{true, 10, 20}, "west", true},
		"the demoted side has newer writes":   {side{false, 0, 30}, side{true, 10, 20}, "west", false},
		"east has overruled west":             {side{true, 30, 40}, side{true, 10, 20}, "east", true},
		"west goes on after it was overruled": {side{true, 30, 0}, side{true, 10, 40}, "west", true},
		"a restored primary is in use":        {side{true, 0, 30}, side{false, 0, 20}, "east", true},
		"a restored primary is idle":          {side{true, 0, 0}, side{false, 0, 20}, "west", false},
	} {
		describe := func(site string, s side) *api.SplitSide {
			return &api.SplitSide{Site: site, Primary: s.primary, Promoted: s.promoted, Writes: api.Period{Until: s.written}}
		}
		east, west := describe("east", c.east), describe("west", c.west)
		for _, order := range [][2]*api.SplitSide{{east, west}, {west, east}} {
			if keep, why, sure := preferredSide(order[0], order[1]); keep.Site != c.keep || sure != c.sure {
				t.Errorf("%s, at %s: keeps %s, sure %v: %s", name, order[0].Site, keep.Site, sure, why)
			}
		}
	}
}
