package attach

import (
	"slices"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

func TestWhatAClientHasInCommonWithAHistory(t *testing.T) {
	t.Parallel()
	claim := func(tag events.Tag, reason events.TagReason, after events.Position) events.TagClaimed {
		return events.TagClaimed{Tag: tag, Reason: reason, Predecessor: events.Mark{Position: after}}
	}
	at := events.At
	east := history{"h", []events.TagClaimed{claim(10, events.TagOpened, 0), claim(20, events.TagOpened, at(10, 7))}, at(20, 3)}
	west := history{"h", []events.TagClaimed{east.tags[0], claim(21, events.TagForced, at(10, 5))}, at(21, 9)}
	drill := history{"h", []events.TagClaimed{east.tags[0], claim(21+ForcedLead, events.TagForced, at(10, 5))}, at(21+ForcedLead, 9)}
	const generation = events.MaxSiteNumber + 1
	// reset returns a history after its site has given up the end of its journal.
	reset := func(h history) history {
		tag := h.end.Tag() + generation
		return history{h.id, append(slices.Clip(h.tags), claim(tag, events.TagLost, h.end)), at(tag, 4)}
	}
	tidied := reset(west)
	tidied.tags[2].Reason = events.TagReset
	// with returns the state of a client that has seen the end of a history.
	with := func(h history) api.AttachState { return h.stateForClient(h.end) }
	tidiedEast := reset(east)
	tidiedEast.tags[2].Reason = events.TagReset
	first := history{"h", east.tags[:1], at(10, 7)}
	// moved lacks east's second tag. It went on at west, moved in order, and was forced once more.
	moved := history{"h", append(slices.Clip(west.tags),
		claim(31, events.TagPromoted, west.end), claim(41, events.TagForced, at(31, 2))), at(41, 1)}
	for name, c := range map[string]struct {
		here   history
		client api.AttachState
		want   events.Position // zero: it is refused
	}{
		"a new client has missed nothing":                            {east, api.AttachState{}, east.end},
		"a restart has lost nothing":                                 {east, api.AttachState{History: "h", Reign: 10, Promotion: 10, Seen: at(10, 7)}, at(10, 7)},
		"a power loss has":                                           {east, api.AttachState{History: "h", Reign: 10, Promotion: 10, Seen: at(10, 9)}, at(10, 7)},
		"a forced promotion has missed a tag":                        {west, api.AttachState{History: "h", Reign: 10, Promotion: 10, Seen: at(20, 3)}, at(10, 5)},
		"the former primary is not gone back to":                     {east, api.AttachState{History: "h", Reign: 21, Promotion: 21, Seen: at(21, 2)}, 0},
		"nor is a backup of the present one":                         {west, api.AttachState{History: "h", Reign: 21, Promotion: 21, Seen: at(31, 2)}, 0},
		"nor a site that was forced before its primary was promoted": {drill, api.AttachState{History: "h", Reign: 32, Promotion: 32, Seen: at(32, 2)}, 0},
		"nor the former primary after a reset":                       {reset(east), api.AttachState{History: "h", Reign: 21, Promotion: 21, Seen: at(21, 2)}, 0},
		"nor the forced site after a reset":                          {reset(drill), api.AttachState{History: "h", Reign: 32, Promotion: 32, Seen: at(32, 2)}, 0},
		"a reset of the client's own primary has missed a tag":       {reset(first), api.AttachState{History: "h", Reign: 10, Promotion: 10, Seen: at(20, 3)}, at(10, 7)},
		"a reset does not hide what a forced promotion has missed":   {reset(west), api.AttachState{History: "h", Reign: 10, Promotion: 10, Seen: at(20, 3)}, at(10, 5)},
		"nor does the reset of a sound journal":                      {tidied, api.AttachState{History: "h", Reign: 10, Promotion: 10, Seen: at(20, 3)}, at(10, 5)},
		"a forced promotion has missed a reset":                      {drill, with(reset(east)), at(10, 5)},
		"or the reset of a sound journal":                            {drill, with(tidiedEast), at(10, 5)},
		"later promotions do not hide a missed tag":                  {moved, with(east), at(10, 5)},
		"a backup from before a reset is refused":                    {east, with(reset(east)), 0},
		"also one of a site that was forced":                         {drill, with(reset(drill)), 0},
		"another directory of the one name is refused":               {east, api.AttachState{History: "other", Reign: 10, Promotion: 10, Seen: at(10, 1)}, 0},
	} {
		got, err := c.here.common(c.client)
		if got != c.want || (fault.CodeOf(err) == fault.SplitBrain) != (c.want == 0) {
			t.Errorf("%s: %v, %v", name, got, err)
		}
	}
}

func TestAPositionCountsTogetherWithItsChain(t *testing.T) {
	t.Parallel()
	first := events.TagClaimed{Tag: 10, Reason: events.TagOpened, Mark: events.Mark{Chain: 1}}
	continued := func(chain events.Chain) history {
		second := events.TagClaimed{
			Tag: 20, Reason: events.TagOpened, Predecessor: events.Mark{Position: events.At(10, 7)}, Mark: events.Mark{Chain: chain},
		}
		return history{"h", []events.TagClaimed{first, second}, events.At(20, 30)}
	}
	original, restored := continued(2), continued(3)
	seen := original.stateForClient(events.At(20, 3))
	earlier, withoutChain := seen, seen
	earlier.Seen = events.At(10, 5)
	withoutChain.Claim = api.SeenClaim{}
	for name, c := range map[string]struct {
		here     history
		client   api.AttachState
		admitted bool
	}{
		"the original":                     {original, seen, true},
		"a restored site":                  {restored, seen, false},
		"a position from before the claim": {restored, earlier, true},
		"a record of release 0.6.0":        {restored, withoutChain, true},
	} {
		if _, err := c.here.common(c.client); (err == nil) != c.admitted {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A site skips its own earlier tags, so a forced promotion can have a far higher rank than its history explains.
func TestAHighRankDoesNotPassOverAnUnknownPromotion(t *testing.T) {
	t.Parallel()
	const east, west, north = 1, 2, 3
	tag := func(generation, site events.Tag) events.Tag { return generation*(events.MaxSiteNumber+1) + site }
	first := events.TagClaimed{Tag: tag(1, east), Reason: events.TagOpened}
	shared := events.Mark{Position: events.At(first.Tag, 5)}
	replaced := events.TagClaimed{Tag: tag(2, east), Reason: events.TagOpened, Predecessor: shared}
	replaced.SetNote(events.ClaimNote{ReplacedBy: "west", Promotion: tag(515, west)})
	forcedAgain := []events.TagClaimed{first, {Tag: tag(515, west), Reason: events.TagForced, Predecessor: shared}}
	overrule := events.TagClaimed{Tag: tag(516, east), Reason: events.TagForced, Predecessor: events.Mark{Position: events.At(replaced.Tag, 0)}}
	overruled := []events.TagClaimed{first, replaced, overrule}

	for name, c := range map[string]struct {
		here            []events.TagClaimed
		promotion, seen events.Tag
		admitted        bool
	}{
		"the site's own discarded promotion":    {forcedAgain, tag(2, west), tag(258, west), true},
		"a move that the site never learned of": {forcedAgain, tag(3, north), tag(3, north), false},
		"the overruled promotion":               {overruled, tag(259, west), tag(515, west), true},
		"a move beside the overruled promotion": {overruled, tag(4, north), tag(4, north), false},
	} {
		here := history{"h", c.here, events.At(c.here[len(c.here)-1].Tag, 9)}
		_, err := here.common(api.AttachState{History: "h", Promotion: c.promotion, Reign: c.promotion, Seen: events.At(c.seen, 2)})
		if (err == nil) != c.admitted {
			t.Errorf("a client that has served %s: %v", name, err)
		}
	}
}
