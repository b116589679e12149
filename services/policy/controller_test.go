package policy

import (
	"testing"
	"time"

	"tidemark/events"
)

func TestAPolicyGivesWayToOneAtWork(t *testing.T) {
	s, at := threeNodes(t), time.Unix(1, 0)
	for node, want := range map[string]time.Duration{"x": 0, "y": yieldPerNode, "z": 2 * yieldPerNode} {
		r := contention{node: node, own: 5}
		r.observe(&events.CopyMapped{At: 5}, at)
		idle := r.delay(s.state, at)
		if r.observe(&events.CopyMapped{At: 6}, at); idle != 0 || r.delay(s.state, at) != want {
			t.Errorf("%s waits %s for itself and %s for another", node, idle, r.delay(s.state, at))
		}
	}
}

// Two policies that have heard different reports would else contradict each other as fast as the log takes it.
func TestAPolicyGivesWayToAnothersVerdict(t *testing.T) {
	s, at, r := threeNodes(t), time.Unix(1, 0), contention{node: "y", own: 5}
	if r.observe(&events.QuorumChanged{At: 6}, at); r.delay(s.state, at) != yieldPerNode {
		t.Errorf("it waits %s", r.delay(s.state, at))
	}
}

func threeNodes(t *testing.T) *script {
	s := newScript(t)
	for _, node := range []string{"x", "y", "z"} {
		s.fold(up(node, "1")...)
	}
	return s
}
