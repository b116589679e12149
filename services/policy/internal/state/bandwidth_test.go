package state

import (
	"fmt"
	"strings"
	"testing"

	"tidemark/events"
)

func TestCheckBandwidth(t *testing.T) {
	for _, c := range []struct {
		peer    events.PeerAdded
		rate    uint64
		earlier bool
		want    string
	}{
		{rate: bandwidthMin, want: "<nil>"},
		{rate: bandwidthMin - 1, want: "lowest cap"},
		{rate: 1e6, peer: events.PeerAdded{SameSite: true}, want: "no link"},
		{rate: 1e6, peer: events.PeerAdded{Direction: events.SendOnly}, want: "set the cap there"},
		{rate: 1e6, earlier: true, want: "upgrade"},
		{rate: 0, earlier: true, want: "<nil>"},
	} {
		s := NewState()
		s.Evolve(1, &events.InstanceAdded{Node: "a", Service: events.ServiceReplayer, Incarnation: "1", Ends: !c.earlier})
		if err := s.CheckBandwidth(c.peer, c.rate); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
