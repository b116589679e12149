package surplus

import (
	"testing"

	"tidemark/events"
)

func TestOnlyTheSameWriteIsShared(t *testing.T) {
	entry := func(r events.Request, data string) *events.Entry {
		return &events.Entry{Request: r, Event: events.Written{Image: 1, Data: []byte(data)}}
	}
	request := events.Request{Client: 7, Number: 3}
	for name, c := range map[string]struct {
		ours, theirs *events.Entry
		lost         uint64
	}{
		"replayed":       {entry(request, "a"), entry(request, "a"), 0},
		"a flush":        {&events.Entry{Event: events.Flushed{}}, entry(request, "a"), 0},
		"number reused":  {entry(request, "a"), entry(request, "b"), 1},
		"another client": {entry(request, "a"), entry(events.Request{Client: 8, Number: 3}, "a"), 1},
		"refused":        {entry(request, "a"), entry(events.Request{Client: 7, Number: 3, Refused: true}, "a"), 1},
		"no gateway":     {entry(events.Request{}, "a"), entry(events.Request{}, "a"), 1},
		"an operation":   {&events.Entry{Request: request, Event: events.OperationFinished{}}, entry(request, "a"), 1},
	} {
		s := newSurplus()
		s.addOurs(c.ours, 1)
		s.addTheirs(c.theirs, 2)
		s.addTheirs(c.theirs, 3)
		if s.Entries != c.lost || s.Concerns(1) != (c.lost > 0) {
			t.Errorf("%s: %+v", name, s)
		}
	}
}
