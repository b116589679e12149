package journaltext

import (
	"encoding/json"

	"tidemark/events"
)

// Shown is an entry as `decode` and `events` show it.
type Shown struct {
	Position events.Position
	Entry    events.Entry
}

type part struct {
	Index uint32 `json:"index"`
	Count uint32 `json:"count"`
}

// MarshalJSON implements [json.Marshaler]. It shows only the length and the first bytes of data.
func (s Shown) MarshalJSON() ([]byte, error) {
	o := headOf(s.Position, s.Entry)
	before := s.Entry.Before
	if before == nil {
		before = []events.Position{}
	}
	o.add("before", before)
	o.addEvent(s.Entry.Event, brief)
	return json.Marshal(o)
}

// headOf returns the members that precede an event: position, version, part and client.
func headOf(p events.Position, e events.Entry) object {
	var o object
	if p != 0 { // a request in a front log has none
		o.add("position", p)
	}
	if e.Version != 0 {
		o.add("version", e.Version)
	}
	if e.Part != (events.Part{}) {
		o.add("part", part(e.Part))
	}
	o.addClient(e)
	return o
}
