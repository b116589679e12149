package failover

import (
	"context"
	"slices"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func masters(states ...api.MemberState) func(*side) {
	return func(s *side) {
		s.Cluster = &api.Cluster{Quorum: len(states)/2 + 1}
		for i, state := range states {
			s.Cluster.Nodes = append(s.Cluster.Nodes, api.Member{Node: string(rune('a' + i)), Role: events.Master, State: state})
		}
	}
}

func TestEachNodeNeedsRoom(t *testing.T) {
	one, two := masters(api.MemberHealthy), masters(api.MemberHealthy, api.MemberHealthy)
	for name, c := range map[string]struct {
		copies      func(*side)
		size, freed uint64
		want        Step
		empties     bool
	}{
		"fits":                    {two, 10, 0, Resync, false},
		"fits only in sum":        {two, 11, 0, Blocked, false},
		"discarded afterwards":    {one, 10, 10, Resync, false},
		"discarded first":         {one, 50, 40, Resync, true},
		"has grown too much":      {one, 51, 40, Blocked, false},
		"standbys cannot discard": {two, 50, 50, Blocked, false},
	} {
		d := &task{pair: &pair{here: replica(c.copies)}, step: Resync}
		m := &Move{tasks: []*task{d}, view: view{disks: map[string]api.Disk{"a": {FreeBytes: 10}, "b": {FreeBytes: 1000}}}}
		if m.checkSpace(map[*task]uint64{d: c.size}, map[*task]uint64{d: c.freed}); d.step != c.want || d.emptiesFirst() != c.empties {
			t.Errorf("%s: %s (%s), empties first: %t", name, d.step, d.why, d.emptiesFirst())
		}
	}
}

func TestFullDisksStopOnlyAPlannedMove(t *testing.T) {
	one := masters(api.MemberHealthy)
	three := masters(api.MemberHealthy, api.MemberHealthy, api.MemberHealthy)
	oneGone := masters(api.MemberHealthy, api.MemberHealthy, api.MemberGone)
	planned := Goal{}
	forced := Goal{Force: true}
	discard := Goal{Back: true, Discard: true}
	for name, c := range map[string]struct {
		copies     func(*side)
		full       []string
		goal       Goal
		step, want Step
		noted      bool
	}{
		"room":                 {one, nil, planned, Switch, Switch, false},
		"planned":              {one, []string{"a"}, planned, Switch, Blocked, false},
		"fail-back":            {one, []string{"a"}, Goal{Back: true}, Yield, Blocked, false},
		"the move frees space": {one, []string{"a"}, discard, Resync, Resync, false},
		"nothing to discard":   {one, []string{"a"}, discard, Switch, Blocked, false},
		"forced":               {one, []string{"a"}, forced, Force, Force, true},
		"forced again":         {one, []string{"a"}, forced, Wait, Wait, true},
		"primary nowhere":      {one, []string{"a"}, planned, Promote, Promote, true},
		"a quorum has room":    {three, []string{"a"}, forced, Force, Force, false},
		"only one has room":    {three, []string{"b", "c"}, planned, Switch, Blocked, false},
		"one full, one gone":   {oneGone, []string{"a"}, forced, Force, Force, true},
	} {
		disks := map[string]api.Disk{"a": {FreeBytes: 100, ReserveBytes: 100}}
		for _, node := range c.full {
			disks[node] = api.Disk{FreeBytes: 99, ReserveBytes: 100}
		}
		d := &task{pair: &pair{here: replica(c.copies)}, step: c.step}
		m := &Move{Goal: c.goal, tasks: []*task{d}, view: view{disks: disks}}
		m.checkWritable()
		if noted := len(m.notes) > 0; d.step != c.want || noted != c.noted {
			t.Errorf("%s: %s (%s), notes %v", name, d.step, d.why, m.notes)
		}
	}
}

func TestDiscardsOneAtATime(t *testing.T) {
	m := &Move{Discard: true}
	for range 3 {
		m.tasks = append(m.tasks, &task{pair: &pair{here: replica()}, step: Resync})
	}
	first := m.tasks[0]
	want := func(when string, due ...*task) {
		t.Helper()
		if got := m.dueResyncs(); !slices.Equal(got, due) {
			t.Errorf("%s: %v are due, want %v", when, got, due)
		}
	}
	want("at first", first)
	first.sent = Resync
	want("before the status shows the resync")
	first.sent, first.step, first.here.status.Unpromotable = "", Wait, true
	want("while the sync of a killed move runs")
	first.step, first.here = Switch, replica()
	want("afterwards", m.tasks[1])
}

func TestOneFullNodeDoesNotSpeakForItsCluster(t *testing.T) {
	for free, want := range map[uint64]bool{0: true, 79: false} {
		asked := false
		site := api.TargetFunc(func(context.Context, api.Call) error { asked = true; return nil })
		other := api.Disk{FreeBytes: free, ReserveBytes: 80}
		if fullLog(t.Context(), site, map[string]api.Disk{"a": {ReserveBytes: 80}, "b": other, "c": other}); asked != want {
			t.Errorf("with %d bytes free at the other nodes, a server was asked: %v", free, asked)
		}
	}
}
