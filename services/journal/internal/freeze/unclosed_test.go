package freeze

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/store"
)

func TestWrittenElsewhere(t *testing.T) {
	tags := []events.TagClaimed{{Tag: 1, Node: "a"}, {Tag: 2, Node: "b"}, {Tag: 3, Node: "a"}, {Tag: 4, Node: "a"}}
	before, atB, later := events.At(2, 1), events.At(2, 5), events.At(2, 9)
	for name, c := range map[string]struct {
		tags             []events.TagClaimed
		written, cleared events.Position
		snapshot         store.SnapshotInfo
		want             bool
	}{
		"one node":                  {tags: tags[2:], written: events.At(3, 1)},
		"since the take-over":       {tags: tags, written: events.At(3, 1)},
		"at the other node":         {tags: tags, written: atB, want: true},
		"here, before that":         {tags: tags, written: events.At(1, 1), want: true},
		"frozen since":              {tags: tags, written: atB, snapshot: store.SnapshotInfo{Position: later, Frozen: true}},
		"an unfrozen snapshot":      {tags: tags, written: atB, snapshot: store.SnapshotInfo{Position: later}, want: true},
		"frozen and cleared before": {tags: tags, written: atB, cleared: before, snapshot: store.SnapshotInfo{Position: before, Frozen: true}, want: true},
		"cleared since":             {tags: tags, written: atB, cleared: later},
	} {
		if got := WrittenElsewhere(c.tags, func() events.Position { return c.written }, []store.SnapshotInfo{c.snapshot}, c.cleared); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}
