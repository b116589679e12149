package replayer

import (
	"testing"

	"tidemark/events"
)

func TestTransitions(t *testing.T) {
	if _, err := next(SplitBrain, Replaying); err == nil {
		t.Error("a split brain ends without being looked at again")
	}
	if to, err := next(Syncing, Replaying); err != nil || to != Replaying {
		t.Errorf("syncing to replaying: %v", err)
	}
}

func TestMeasureRestsOnlyIfTimeChangesNothing(t *testing.T) {
	type measure = events.DirectoryMeasured
	for name, c := range map[string]struct {
		now, told measure
		want      bool
	}{
		"as it was told":            {measure{Complete: true}, measure{Complete: true}, true},
		"not complete":              {measure{}, measure{}, false},
		"grown since a moment ago":  {measure{Complete: true, Bytes: 1 << 30}, measure{Complete: true}, false},
		"its rate is going to fade": {measure{Complete: true, Rate: 1 << 20}, measure{Complete: true, Rate: 1 << 20}, false},
	} {
		if got := staysUntold(c.now, &c.told); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}
