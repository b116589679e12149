package state

import (
	"strings"
	"testing"

	"tidemark/events"
)

// In each case node a is the owner in epoch 1, and node b has a standby in epoch 2.
func TestCheckDecided(t *testing.T) {
	acquire := func(node string, standby bool) events.Fact {
		return &events.AcquireRequested{Directory: "d", Node: node, Incarnation: "1", Role: events.Master, Epoch: 3, Copy: standby}
	}
	fenced := append(down("a", "1"), &events.DirectoryFenced{Directory: "d", Epoch: 1})
	for name, c := range map[string]struct {
		before  []events.Fact
		decided events.Fact
		want    string
	}{
		"a second owner":               {nil, acquire("c", false), "that node a may hold"},
		"an owner before the fence":    {down("a", "1"), acquire("c", false), "that node a may hold"},
		"an owner after the fence":     {fenced, acquire("c", false), ""},
		"an owner at a standby's node": {fenced, acquire("b", false), "two seats"},
		"a standby at the owner's":     {nil, acquire("a", true), "two seats"},
		"an owner in an old epoch":     {nil, &events.DirectoryMapped{Directory: "d", Node: "c", Epoch: 2}, "not new"},
		"a standby in an old epoch":    {nil, &events.CopyMapped{Directory: "d", Node: "c", Epoch: 2}, "not new"},
	} {
		s := withCopy(t, created())
		s.fold(c.before...)
		err := s.state.CheckDecided(c.decided)
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
	}
}
