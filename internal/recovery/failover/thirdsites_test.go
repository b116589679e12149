package failover

import (
	"slices"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestAdviceForcesOnlyReplacedPrimaries(t *testing.T) {
	m := &Move{Scope: pool, Force: true}
	for _, path := range []string{"/", "/a", "/a/north", "/b", "/web/1", "/web/2"} {
		p := pairAt(path, primary(func(s *side) { s.status.Replaced = &api.Replacement{Silent: true} }))
		if p.there = (side{}); path == "/a/north" {
			p.here = replica()
		}
		m.tasks = append(m.tasks, &task{pair: p, decision: m.decide(p)})
	}
	m.groupOverrules()
	var got []string
	for _, blocked := range m.at(Blocked) {
		_, scope, _ := strings.Cut(blocked.overrules.String(), "--force ")
		got = append(got, scope)
	}
	if want := []string{"vms/", "vms/a", "vms/b", "vms/web/...", "vms/web/..."}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}

func TestClosedCopyAtAThirdSiteIsAnObstacle(t *testing.T) {
	d := &task{pair: pairAt("/a", replica()), step: Switch}
	for c, want := range map[api.PeerCopy]Step{
		{Site: "north", Error: "not open"}:              Blocked,
		{Site: "north", Error: "not open", Other: true}: "",
		{Site: "north"}:                                      "",
		{Site: "north", Role: events.Master}:                 Blocked,
		{Site: "north", Role: events.Master, Replaced: true}: "",
	} {
		if got := d.decideThirdSites([]api.PeerCopy{c}); got.step != want {
			t.Errorf("%+v: %q, want %q", c, got.step, want)
		}
	}
}

func TestReplacedPrimaryWithoutAContextIsNoRival(t *testing.T) {
	peers := []*peer{{Site: "north"}, {Site: "west"}}
	rows := []api.AvailableDirectory{{Directory: "vms/a", Site: "north"}, {Directory: "vms/a", Site: "west"}}
	for gone, want := range map[string]string{"north": "west,", "west": "north,", "": "north,west"} {
		p := combine(pool, listing{sides: map[string]side{"/a": replica()}}, peers, make([]listing, 2), api.Available{Directories: rows}).pairs[0]
		p.reconsider(peers, []api.PeerCopy{{Site: gone, Replaced: true}})
		if got := p.peer.Site + "," + p.rival; got != want {
			t.Errorf("%q is replaced: %q, want %q", gone, got, want)
		}
	}
}
