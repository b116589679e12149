package failover

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

func TestCondensedCommandsAffectTheSameDirectories(t *testing.T) {
	paths := []string{"/", "/a/1", "/a/2", "/b"}
	for _, c := range []struct{ command, names, want string }{
		{"failback %s --keep east", "vms/ vms/a/1 vms/a/2 vms/b", "failback vms/... --keep east"},
		{"failback %s --keep east", "vms/ vms/b", "failback vms/... --keep east --only vms,vms/b"},
		{"--only-at west failback %s", "far/a/1 far/a/2", "--only-at west failback far/a/..."},
		{"mirror resume %s", "vms/a/1 vms/a/2 vms/b", "mirror resume vms/a/...; mirror resume vms/b"},
		{"mirror add %s", "vms/a/1 vms/a/2", "mirror add vms/a/1; mirror add vms/a/2"}, // a tree would add future ones
		{"failback %s", "vms/a/... vms/b", "failback vms/a/...; failback vms/b"},
	} {
		steps := lists.Map(strings.Fields(c.names), func(name string) hints.Step {
			return hints.StepOf(prose.Read("tidemark " + fmt.Sprintf(c.command, name)).Commands()[0])
		})
		if got := strings.ReplaceAll(strings.Join(lists.Map(condensed(steps, paths), hints.Step.String), "; "), "tidemark ", ""); got != c.want {
			t.Errorf("%q, want %q", got, c.want)
		}
	}
}

func TestRefusalKeepsToOnly(t *testing.T) {
	m := &Move{Scope: pool, Only: []string{"vms/a"}}
	m.tasks = []*task{{pair: pairAt("/a", replica()), decision: because(Blocked, "silent").try(hints.Here("failover", argument(pool), "--force"))}}
	if err := m.obstacle(); err == nil || !strings.Contains(err.Error(), "--force --only vms/a`") {
		t.Errorf("got %v", err)
	}
}

// afterForce returns a forced move at east, whose peer west is silent. It has promoted the directories of forced, an earlier
// run those of earlier, and those of own have been primary all along.
func afterForce(forced, earlier, own string) *Move {
	west := peerNamed("west")
	m := &Move{Scope: pool, Force: true, peers: []*peer{west}, theirs: []listing{{err: errors.New("silent")}}}
	for name := range strings.FieldsSeq(forced + " " + earlier + " " + own) {
		t := &task{pair: pairAt("/"+name, primary()), step: Done}
		t.there, t.peer = side{}, west
		if slices.Contains(strings.Fields(forced), name) {
			t.moves, t.steps = true, []Step{Force}
		} else if slices.Contains(strings.Fields(earlier), name) {
			t.here.status.Replaces = &api.Replacement{Site: "west"}
		}
		m.tasks = append(m.tasks, t)
	}
	return m
}

func waysBack(r Report) (arguments []string) {
	for _, left := range r.Left {
		for _, command := range lists.Map(left.Commands, prose.Text.String) {
			if _, rest, found := strings.Cut(command, " failback "); found {
				arguments = append(arguments, rest)
			}
		}
	}
	return arguments
}

func TestWayBackHasOnlyWhatFailedOver(t *testing.T) {
	for _, c := range []struct{ forced, earlier, own, want string }{
		{"a b", "", "", "vms"},
		{"a", "b", "", "vms"},
		{"a b", "", "mail", "vms --only vms/a,vms/b"},
		{"a", "b", "mail", "vms --only vms/a,vms/b"},
		{"a", "", "mail", "vms/a"},
		{"west/a west/b", "", "mail", "vms/west/..."},
		{"a,1 b", "", "mail", `vms --only '"vms/a,1",vms/b'`},
		{"", "", "mail", ""},
	} {
		r := afterForce(c.forced, c.earlier, c.own).report(false)
		if got := strings.Join(waysBack(r), "; "); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
		for _, o := range r.Directories {
			if o.Own != (o.Directory == "vms/mail") {
				t.Errorf("%+v: %s is own: %t", c, o.Directory, o.Own)
			}
		}
	}
}

func TestWayBackOmitsOwnDirectoriesThatOnlyNames(t *testing.T) {
	m := afterForce("a b", "c", "mail")
	m.Only, m.tasks[2].step = []string{"vms/a", "vms/b", "vms/mail"}, Skip
	if got := waysBack(m.report(false)); !slices.Equal(got, []string{"vms --only vms/a,vms/b"}) {
		t.Errorf("got %q", got)
	}
}

func TestRefusalOffersNoFailbackOfTheOtherSitesOwn(t *testing.T) {
	m := &Move{Scope: pool}
	wasReplaced := primary(func(s *side) { s.status.Replaced = &api.Replacement{} })
	for _, p := range []*pair{pairAt("/a", wasReplaced), pairAt("/b", wasReplaced), pairAt("/mail", replica())} {
		m.tasks = append(m.tasks, &task{pair: p, decision: m.decide(p), blockedRounds: 2})
	}
	if err := m.obstacle(); err == nil || !strings.Contains(err.Error(), "failback vms --only vms/a,vms/b`") {
		t.Errorf("got %v", err)
	}
}
