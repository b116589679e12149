package standby

import (
	"testing"

	"tidemark/events"
)

func TestProvenBy(t *testing.T) {
	t.Parallel()
	logged := events.Mark{Position: events.At(3, 10), Chain: 7}
	builder := events.NewBatchBuilder(nil)
	builder.Append(events.Entry{Event: events.Flushed{}})
	data, end := builder.Seal(3, logged, 0, 0)
	m, err := events.DecodeJournal(data)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name         string
		safe, logged events.Mark
		want         bool
	}{
		{"it is the last safe message", end, logged, true},
		{"later ones are safe", events.Mark{Position: events.At(3, 50)}, logged, true},
		{"it is not safe", logged, logged, false},
		{"a later owner may have continued without it", events.Mark{Position: events.At(4, 50)}, logged, false},
		{"the copy has another history", end, events.Mark{Position: logged.Position, Chain: 8}, false},
	} {
		if got := provenBy(c.safe, c.logged, m); got != c.want {
			t.Errorf("%s: got %v", c.name, got)
		}
	}
}
