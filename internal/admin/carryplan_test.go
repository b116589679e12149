package admin

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
)

func TestCarryAddsWhatIsMissingAndNamesTheRest(t *testing.T) {
	rule := func(tree string, keep uint32, repo string) api.Schedule {
		return api.Schedule{Name: "s", Tree: tree, ScheduleSettings: events.ScheduleSettings{
			EverySeconds: 5400, KeepCounts: events.KeepCounts{Last: keep}, Backup: events.BackupSettings{Repo: repo},
		}}
	}
	rules := func(all ...api.Schedule) siteProtection { return siteProtection{known: true, rules: all} }
	journal := func(s api.Schedule) siteProtection {
		s.Directory = "vms/prod/db"
		return siteProtection{known: true, schedules: []api.Schedule{s}}
	}
	with := func(whenAway events.WhenAway) siteProtection {
		return siteProtection{known: true, directories: []api.Directory{{Name: "vms/a", Path: "/a", WhenAway: whenAway}}}
	}
	pool, prod := rule("vms/...", 3, "r"), rule("vms/prod/...", 9, "r")
	for name, c := range map[string]struct {
		scope       string
		here, there siteProtection
		repo        repoCheck
		adds, left  string
	}{
		"missing":               {here: rules(), there: rules(pool), adds: "vms/..."},
		"a second run":          {here: rules(pool), there: rules(pool)},
		"a dead site":           {here: journal(pool), adds: "vms/..."},
		"only in journals":      {here: rules(), there: journal(pool), adds: "vms/..."},
		"the inner tree first":  {here: journal(prod), there: rules(pool, prod), adds: "vms/prod/... vms/..."},
		"its own repository":    {here: rules(rule("vms/...", 5, "own")), there: rules(pool)},
		"one directory":         {scope: "vms/a", here: rules(), there: rules(pool)},
		"a part of the tree":    {scope: "vms/prod/...", here: rules(), there: rules(pool), left: "reaches beyond"},
		"no backups here":       {here: rules(rule("vms/...", 5, "")), there: rules(pool), left: "s --every 1h30m --keep-last 5 --backup r --replace"},
		"it would expire some":  {here: journal(prod), there: rules(pool), left: "vms/prod/db would keep less"},
		"removed there":         {here: rules(pool), there: rules(), left: "did not at east"},
		"no repository":         {here: rules(), there: rules(pool), repo: repoCheck{absent: true}, left: "once this site has repository r"},
		"other storage":         {here: rules(pool), there: rules(pool), repo: repoCheck{lacks: "id"}, left: "lacks backup id of east"},
		"synchronous only once": {here: with(""), there: with("degrade"), left: "mirror set vms/... --synchronous --when-away degrade"},
		"no answer here":        {there: rules(pool), left: "run this again"},
	} {
		scope, _ := ParseScope(cmp.Or(c.scope, "vms/..."))
		p := carryFacts{scope, "east", c.here, c.there, map[string]repoCheck{"r": c.repo}}.decide()
		adds := strings.Join(lists.Map(p.Schedules, func(s api.Schedule) string { return s.Tree }), " ")
		if adds != c.adds || !strings.Contains(fmt.Sprint(p.Left), cmp.Or(c.left, "[]")) {
			t.Errorf("%s: it adds %q, and leaves %v", name, adds, p.Left)
		}
	}
}
