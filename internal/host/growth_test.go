package host

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestJournalGrowth(t *testing.T) {
	var g journalGrowth
	for _, step := range []struct {
		what, state string
		bytes, want uint64
	}{
		{"it is not open yet", "replaying", 0, 0},
		{"it arrives with a history", "replaying", 1000, 0},
		{"it grows", "replaying", 1030, 30},
		{"a report is overtaken", "replaying", 1020, 30},
		{"it grows again", "replaying", 1040, 40},
		{"a resync begins", "resync", 1040, 40},
		{"and skips entries", "replaying", 9000, 40},
		{"it follows again", "replaying", 9002, 42},
	} {
		s := api.Status{ID: "1", Role: events.Slave, State: step.state, Position: events.Mark{Bytes: step.bytes}}
		if got := g.observe([]api.ReportedStatus{{Status: s}}); got != step.want {
			t.Errorf("%s: %d, want %d", step.what, got, step.want)
		}
	}
	if got := g.observe(nil); got != 42 || len(g.marks) != 0 {
		t.Errorf("after it has left: %d, with %d marks", got, len(g.marks))
	}
}
