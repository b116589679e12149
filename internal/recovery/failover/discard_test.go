package failover

import (
	"slices"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func pairAt(path string, here side) *pair {
	return &pair{name: events.DirectoryName{Pool: "vms", Path: path}, here: here, there: primary(), peer: peerNamed("west")}
}

func inResync(s *side) {
	s.status.State, s.status.Jobs = stateResync, []api.Job{{ID: "1", Type: events.JobResync}}
}

func onFullDisk(s *side) { s.status.FullDisk = "full" }

func TestDiscardsOnlyWhatThePlanAnnounced(t *testing.T) {
	for name, c := range map[string]struct {
		here      side
		announced bool
		abandoned string
	}{
		"planned to wait":         {replica(inResync, onFullDisk), false, ""},
		"planned to fit twice":    {replica(inResync, onFullDisk), true, ""},
		"its second resync":       {replica(inResync, onFullDisk), true, "0"},
		"diverged since":          {replica(split(api.WrittenNo)), false, ""},
		"was promoted over since": {primary(split(api.WrittenNo)), false, ""},
	} {
		p, g := pairAt("/a", c.here), Goal{Back: true, Discard: true, site: "east"}
		g.announced, g.abandoned = map[events.DirectoryName]bool{p.name: c.announced}, map[events.DirectoryName]string{p.name: c.abandoned}
		if d := g.decide(p); d.step != Blocked || !strings.Contains(d.why.String(), planAgain) {
			t.Errorf("%s: %s (%s)", name, d.step, d.why)
		}
	}
}

func TestResyncsGiveWayToAnEmptiedCopy(t *testing.T) {
	pairs := []*pair{
		pairAt("/emptied", replica(onFullDisk, func(s *side) { s.status.Unpromotable = true })),
		pairAt("/stuck", replica(inResync, onFullDisk)),
		pairAt("/queued", replica(inResync)),
		pairAt("/elsewhere", replica(inResync, func(s *side) { s.Node = "b" })),
	}
	m := &Move{Back: true, Discard: true, site: "east", abandoned: crowdingResyncs(pairs)}
	for _, p := range pairs {
		m.tasks = append(m.tasks, &task{pair: p, decision: m.decide(p)})
	}
	if due := m.dueResyncs(); m.tasks[0].step != Wait || !slices.Equal(due, m.tasks[1:3]) {
		t.Errorf("the emptied copy: %s; %d are due", m.tasks[0].step, len(due))
	}
	if d := m.decide(pairAt("/stuck", replica(split(api.WrittenYes)))); d.step != Resync {
		t.Errorf("the choice of a history is forgotten after the cancellation: %s", d.why)
	}
}
