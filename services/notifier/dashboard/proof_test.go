package dashboard

import (
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestProofFigure(t *testing.T) {
	upgraded := &api.ScrubStatus{ProvenBytes: 1, UnprovenBytes: 3}
	if f := proofFigure(upgraded, noon()); f != (Figure{Name: "Proven", Value: "25%", More: "not scrubbed yet"}) {
		t.Errorf("after an upgrade: %+v", f)
	}
	last := &api.ScrubResult{Ended: events.InstantOf(noon()), RepairedBlocks: 2}
	if f := proofFigure(&api.ScrubStatus{Last: last, Overdue: true}, noon()); f.Value != "100%" || f.Level != Warning || !strings.Contains(f.More, "2 blocks repaired") {
		t.Errorf("after a scrub: %+v", f)
	}
}
