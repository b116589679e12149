package journal

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/api"
)

// TestHistoryMakesNoSplitBrain: a primary that may have been replaced logs no restore point of its own accord.
func TestHistoryMakesNoSplitBrain(t *testing.T) {
	opened, written := events.At(2, 0), events.At(2, 9)
	for name, c := range map[string]struct {
		head     events.Position
		replicas []api.Replica
		want     bool
	}{
		"no replica":                 {opened, nil, false},
		"restarted, none heard yet":  {opened, []api.Replica{{State: api.ReplicaAwaited, Lag: api.Lag{Entries: 3}}}, true},
		"cut off with nothing new":   {written, []api.Replica{{State: api.ReplicaUnheard}}, true},
		"cut off, and clients write": {written, []api.Replica{{State: api.ReplicaUnheard, Lag: api.Lag{Entries: 3}}}, false},
		"another one follows":        {opened, []api.Replica{{State: api.ReplicaUnheard}, {State: api.ReplicaFollowing}}, false},
		"given up":                   {opened, []api.Replica{{State: api.ReplicaDisconnected}}, false},
	} {
		if got := mayBeReplaced(c.head, c.replicas); got != c.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}
