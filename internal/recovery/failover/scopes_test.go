package failover

import (
	"fmt"
	"strings"
	"testing"

	"tidemark/internal/base/lists"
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
		commands := lists.Map(strings.Fields(c.names), func(name string) string { return "tidemark " + fmt.Sprintf(c.command, name) })
		if got := strings.ReplaceAll(strings.Join(new(Move).condensed(commands, paths), "; "), "tidemark ", ""); got != c.want {
			t.Errorf("%q, want %q", got, c.want)
		}
	}
}

func TestRefusalKeepsToOnly(t *testing.T) {
	m := &Move{Config: Config{Goal: Goal{Scope: pool, Only: []string{"vms/a"}}}}
	m.tasks = []*task{{pair: pairAt("/a", replica()), decision: because(Blocked, "silent").try("tidemark failover " + argument(pool) + " --force")}}
	if err := m.obstacle(); err == nil || !strings.Contains(err.Error(), "--force --only vms/a`") {
		t.Errorf("got %v", err)
	}
}

func TestAdviceWithAPlanHasNoOnly(t *testing.T) {
	m, commands := &Move{Config: Config{WithPlan: true}}, "tidemark failback vms/a; tidemark failback vms/b"
	if got := strings.Join(m.condensed(strings.Split(commands, "; "), []string{"/a", "/b", "/c"}), "; "); got != commands {
		t.Errorf("got %q", got)
	}
}
