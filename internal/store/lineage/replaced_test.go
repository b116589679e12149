package lineage

import (
	"testing"

	"tidemark/events"
)

func TestReplacement(t *testing.T) {
	claim := func(tag events.Tag, site string, reason events.TagReason, note events.ClaimNote) events.TagClaimed {
		c := events.TagClaimed{Tag: tag, Site: site, Reason: reason, Incarnation: "1"}
		c.SetNote(note)
		return c
	}
	type tags = []events.TagClaimed
	var none events.ClaimNote
	record, restart := claim(10, "west", events.TagForced, events.ClaimNote{Replaces: true}), claim(2, "east", events.TagOpened, none)
	forced := claim(11, "east", events.TagForced, none)
	for name, c := range map[string]struct {
		kind         Kind
		ours, theirs tags
		want         bool
	}{
		"a fail-over":            {Lagging, nil, tags{record}, true},
		"restarts at both sites": {Diverged, tags{restart}, tags{record, claim(12, "west", events.TagOpened, none)}, true},
		"a plain promotion":      {Diverged, tags{restart}, tags{claim(10, "west", events.TagForced, none)}, false},
		"overruled":              {Diverged, tags{restart, forced}, tags{record}, false},
		"continued by this site": {Lagging, nil, tags{record, claim(12, "east", events.TagPromoted, none)}, false},
		"another directory":      {OtherDirectory, nil, tags{record}, false},
	} {
		r := Relation{Kind: c.kind, Ours: Suffix{Tags: c.ours}, Theirs: Suffix{Tags: c.theirs}}
		if got := r.Replacement("east") != nil; got != c.want || got && r.Reversed().Replacement("west") != nil {
			t.Errorf("%s: east is replaced: %v; west: %v", name, got, r.Reversed().Replacement("west"))
		}
	}
}

func TestIsReplacedBy(t *testing.T) {
	const promotion = 10
	opened := func(tag events.Tag) events.TagClaimed { return events.TagClaimed{Tag: tag, Reason: events.TagOpened} }
	forced := func(tag events.Tag) events.TagClaimed { return events.TagClaimed{Tag: tag, Reason: events.TagForced} }
	type tags = []events.TagClaimed
	for name, c := range map[string]struct {
		tags tags
		want bool
	}{
		"it has not heard of it":    {tags{opened(1), opened(2)}, true},
		"an earlier fail-over":      {tags{opened(1), forced(5)}, true},
		"many restarts":             {tags{opened(1), opened(11)}, true},
		"it has followed it":        {tags{opened(1), forced(promotion), opened(11)}, false},
		"it has overruled it":       {tags{opened(1), forced(11)}, false},
		"it has forgotten the time": {tags{opened(11)}, false},
	} {
		if got := (History{Tags: c.tags}).IsReplacedBy(promotion); got != c.want {
			t.Errorf("%s: replaced is %v, want %v", name, got, c.want)
		}
	}
}
