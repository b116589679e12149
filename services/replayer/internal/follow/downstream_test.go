package follow

import (
	"slices"
	"testing"

	"tidemark/events"
)

func TestOnlyFollowersThatHaveStoppedAreGivenUp(t *testing.T) {
	const committed = 100
	at := func(client string, position events.Position) events.PositionCommitted {
		return events.PositionCommitted{Client: client, State: events.ClientConnected, Mark: events.Mark{Position: position}}
	}
	disconnected := at("disconnected", 10)
	disconnected.State = events.ClientDisconnected

	var w downstreamWatch
	for i, round := range []struct {
		followers []events.PositionCommitted
		want      []string
	}{
		{[]events.PositionCommitted{at("dead", 0), at("slow", 10), at("current", committed), disconnected}, nil},
		{[]events.PositionCommitted{at("dead", 0), at("slow", 11), at("current", committed), disconnected, at("new", 0)}, []string{"dead"}},
		{[]events.PositionCommitted{at("slow", 11), at("new", 1)}, []string{"slow"}},
		{[]events.PositionCommitted{at("dead", 0)}, nil}, // it has registered again, and gets the whole time again
	} {
		var got []string
		for _, f := range w.observe(round.followers, committed) {
			got = append(got, f.Client)
		}
		if !slices.Equal(got, round.want) {
			t.Errorf("round %d: gave up %v, want %v", i+1, got, round.want)
		}
	}
}
