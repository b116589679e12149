package overview

import (
	"strings"
	"testing"

	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

func keeping(site, directory string) api.SplitChoice {
	return api.SplitChoice{Keep: site, Steps: hints.Line{hints.Here("mirror", "resync", "--keep", site, directory)}}
}

func TestAdviceSparesTheSideInUse(t *testing.T) {
	idle := api.SplitSide{Primary: true, UsersKnown: true}
	used := api.SplitSide{Primary: true, UsersKnown: true, Users: []string{"guest db"}}
	changed := api.SplitSide{Primary: true, UsersKnown: true, Entries: 1}
	for name, c := range map[string]struct {
		east, west  api.SplitSide
		keep, first string
	}{
		"west is used":            {idle, used, "west", "west"},
		"east is a replica":       {api.SplitSide{}, idle, "west", "west"},
		"east is used":            {used, idle, "east", "east"},
		"and west has changes":    {used, changed, "", "east"},
		"both are used":           {used, used, "", "west"},
		"the replica fell silent": {api.SplitSide{Silent: true}, idle, "", "west"},
		"east is silent":          {api.SplitSide{Primary: true}, idle, "", "west"},
	} {
		c.east.Site, c.west.Site = "east", "west"
		for _, s := range []api.Split{{Ours: c.east, Theirs: c.west}, {Ours: c.west, Theirs: c.east}} {
			s.Keep = "west"
			s.SetChoices(keeping("west", "vms/a"), keeping("east", "vms/a"))
			if got := SparingUse(*SparingUse(s)); got.Keep != c.keep || !strings.Contains(got.Resolve[0].String(), c.first) {
				t.Errorf("%s, at %s: keeps %q, and offers %q", name, s.Ours.Site, got.Keep, got.Resolve)
			}
		}
	}
}
