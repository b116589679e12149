package agent

import (
	"testing"

	"tidemark/events"
)

// An incarnation must learn of its end also if a purge takes that fact first, and of no end that has not come.
func TestRegistrationTakesASnapshot(t *testing.T) {
	added := func(seq uint64, node, incarnation string) events.SequencedFact {
		return events.SequencedFact{Sequence: seq, Fact: &events.InstanceAdded{Node: node, Service: "journal", Incarnation: incarnation}}
	}
	before, own := added(1, "n", "before"), added(5, "n", "own")
	removed := events.SequencedFact{Sequence: 6, Fact: &events.InstanceRemoved{Node: "n", Service: "journal", Incarnation: "own"}}
	for name, c := range map[string]struct {
		facts []events.SequencedFact
		alive string
	}{
		"nothing new":      {[]events.SequencedFact{before, own, added(6, "m", "other")}, "own"},
		"removed":          {[]events.SequencedFact{before, own, removed}, ""},
		"replaced":         {[]events.SequencedFact{added(90, "n", "later")}, "later"},
		"node was dropped": {[]events.SequencedFact{added(6, "m", "other")}, ""},
	} {
		r := &registration{node: "n", service: "journal", ended: map[string]bool{}}
		r.evolve(own.Sequence, own.Fact)
		r.evolve(100, &events.StreamSnapshot{Stream: events.StreamInstances, Begun: 99, Facts: c.facts})
		if r.alive != c.alive || r.ended["own"] != (c.alive != "own") {
			t.Errorf("%s: %q is alive, and %v have ended", name, r.alive, r.ended)
		}
	}
}
