package failover

import (
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// refusedCommands returns what a fail-back offers for directories a, b, ... in which guests wrote at both sites. Each word
// of users has the initials of the sites that use one directory, or is "?" if west does not say.
func refusedCommands(users string) string {
	m := &Move{Scope: pool, Back: true, site: "east"}
	for i, used := range strings.Fields(users) {
		p := pairAt("/"+string(rune('a'+i)), primary(split(api.WrittenYes)))
		s := p.here.status.Split
		s.Peer, s.Ours.Site, s.Theirs.Site = "west", "east", "west"
		for _, side := range []*api.SplitSide{&s.Ours, &s.Theirs} {
			side.Primary, side.UsersKnown = true, used != "?" || side == &s.Ours
			if strings.Contains(used, side.Site[:1]) {
				side.Users = []string{"guest"}
			}
			s.Choices = append(s.Choices, api.SplitChoice{Keep: side.Site, Steps: hints.Line{hints.Here("resync")}})
		}
		m.usedHere = m.usedHere || p.splitIsUsedHere()
		m.tasks = append(m.tasks, &task{pair: p, decision: m.decide(p)})
	}
	commands := lists.Map(m.report(true).Left, func(r Remark) string { return prose.Join(r.Commands, "; ").String() })
	return strings.ReplaceAll(strings.Trim(strings.Join(commands, "; "), "; "), "tidemark ", "")
}

func TestFirstCommandGivesUpNothingInUse(t *testing.T) {
	for users, want := range map[string]string{
		"- -":   "failback vms --keep west; failback vms --keep east",
		"e e":   "failback vms --keep east; failback vms --keep west",
		"? ?":   "failback vms --keep west; failback vms --keep east",
		"ew ew": "mirror status vms/...; failback vms --keep west; failback vms --keep east",
		"w e e": "failback vms/... --keep east --only vms/b,vms/c; failback vms/a --keep west; " +
			"failback vms/... --keep west --only vms/b,vms/c; failback vms/a --keep east",
	} {
		if got := refusedCommands(users); got != want {
			t.Errorf("%s: %s", users, got)
		}
	}
}

func TestNamesakeThatTakesNoWritesIsPromotedFirst(t *testing.T) {
	p := pairAt("/a", primary(func(s *side) { s.status.Replaced = &api.Replacement{} }))
	p.there.status.History = "other"
	s := Goal{site: "east"}.namesakeSplit(p)
	const want = "tidemark mirror promote --force vms/a && tidemark --only-at west mirror resync --from east --keep east vms/a"
	if len(s.Choices) != 2 || s.Choices[0].Keep != "west" || s.Choices[1].Steps.String() != want {
		t.Errorf("%q", s.Resolve)
	}
}

func TestOnlyTheRemovalOfThisOutageCounts(t *testing.T) {
	replacement := &api.Replacement{By: "west", At: 5}
	for _, c := range []struct {
		history, site string
		at            events.Instant
		hasCopy, want bool
	}{
		{"h", "west", 6, true, true},
		{"h", "west", 4, false, true}, // its clock went back
		{"h", "west", 4, true, false},
		{"h", "north", 4, false, false},
		{"other", "west", 6, false, false},
	} {
		record := api.SharedDirectory{History: c.history, Ended: &events.DirectoryEnd{Site: c.site, At: c.at}}
		if got := replacement.RemovalAmong([]api.SharedDirectory{record}, "h", c.hasCopy); (got != nil) != c.want {
			t.Errorf("%+v: %v", c, got)
		}
	}
}
