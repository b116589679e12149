package gateway

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
)

func TestElect(t *testing.T) {
	primary := func(history string, promotions ...events.Tag) candidate {
		return candidate{state: api.AttachState{History: history, Promotion: slices.Max(promotions)}, promotions: promotions}
	}
	served := func(c candidate) candidate {
		c.served = true
		return c
	}
	east, west := primary("h", 10), primary("h", 10, 21)
	for name, c := range map[string]struct {
		all  []candidate
		want string // the sites that may be served, or a part of the error
	}{
		"one primary":                  {[]candidate{east, {err: errClosed}}, "[0]"},
		"promoted over the first":      {[]candidate{east, west}, "[1]"},
		"promoted over the second":     {[]candidate{west, east}, "[0]"},
		"promoted, with fewer tags":    {[]candidate{east, primary("h", 15, 21)}, "[1]"},
		"one site, named twice":        {[]candidate{west, east, west}, "[0 2]"},
		"both promoted over a third":   {[]candidate{west, primary("h", 10, 22)}, "none was promoted"},
		"unrelated directories":        {[]candidate{east, primary("other", 30)}, "none was promoted"},
		"unrelated, one served before": {[]candidate{primary("other", 30), served(east)}, "[1]"},
		"both served before":           {[]candidate{served(east), served(west)}, "[1]"},
	} {
		err := elect(c.all, events.DirectoryName{Pool: "vms", Path: "/db"})
		var left []int
		for i, c := range c.all {
			if err == nil && c.err == nil {
				left = append(left, i)
			}
		}
		if got := fmt.Sprint(left, err); !strings.Contains(got, c.want) {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

func TestLonePrimary(t *testing.T) {
	older, replica := fault.New(fault.SplitBrain, "replaced"), fault.New(fault.NotPrimary, "a replica")
	noCopy, starting := fault.New(fault.NotFound, "no copy"), fault.New(fault.NotReady, "starting")
	for name, c := range map[string]struct {
		answers []error
		want    int
	}{
		"beside its replica":        {[]error{replica, older, noCopy}, 1},
		"the only site":             {[]error{older}, -1},
		"without another copy":      {[]error{older, noCopy}, -1},
		"beside a silent site":      {[]error{older, replica, errClosed}, -1},
		"beside a site that starts": {[]error{older, replica, starting}, -1},
		"beside a newer primary":    {[]error{older, replica, nil}, -1},
		"beside another older one":  {[]error{older, replica, older}, -1},
		"no primary":                {[]error{replica, replica}, -1},
	} {
		if got := lonePrimary(lists.Map(c.answers, func(err error) candidate { return candidate{err: err} })); got != c.want {
			t.Errorf("%s: site %d, want %d", name, got, c.want)
		}
	}
}

func TestLinkWaitsForASiteThatMayKnowBetter(t *testing.T) {
	at := func(site, history string, err error) candidate {
		return candidate{site: api.Identity{UUID: site}, state: api.AttachState{History: history}, err: err, replaceable: err == nil}
	}
	silent, gone, replica := errClosed, fault.New(fault.NotFound, "no copy"), fault.New(fault.NotPrimary, "a replica")
	older, unopened := fault.New(fault.SplitBrain, "restored"), unopenedError{fault.New(fault.NotReady, "starting")}
	first, namesake, north := at("east", "first", nil), at("west", "other", nil), at("north", "", silent)
	forced := first
	forced.replaceable = false
	atEast := histories{"first": {Site: "east"}}
	for name, c := range map[string]struct {
		served histories
		all    []candidate // the first is the primary in question
		waits  bool
	}{
		"a new name":                         {nil, []candidate{namesake, north}, false},
		"the same directory":                 {atEast, []candidate{first, north}, false},
		"the same, after a fail-over":        {atEast, []candidate{at("west", "first", nil), at("east", "", silent)}, false},
		"a namesake":                         {atEast, []candidate{namesake, at("east", "", silent)}, true},
		"a namesake, in an old record":       {histories{"first": {}}, []candidate{namesake, north}, true},
		"a namesake that was served earlier": {histories{"first": {Site: "east"}, "other": {}}, []candidate{namesake, at("east", "", silent)}, true},
		"the first may have moved":           {atEast, []candidate{namesake, at("east", "", replica), north}, true},
		"the first is restored":              {atEast, []candidate{namesake, at("east", "first", older)}, true},
		"the first is removed":               {atEast, []candidate{namesake, at("east", "", gone), north}, false},
		"it was made again at its site":      {atEast, []candidate{at("east", "other", nil), north}, false},
		"a second primary starts":            {atEast, []candidate{first, at("west", "", unopened)}, true},
		"the former primary starts":          {atEast, []candidate{forced, at("west", "", unopened)}, false},
	} {
		l := &link{clientEnv: &clientEnv{}}
		if err := l.withoutDoubtful(c.all, events.DirectoryName{Pool: "vms", Path: "/db"}, c.served)[0].err; (err != nil) != c.waits {
			t.Errorf("%s: %v", name, err)
		}
	}
}
