package state

import (
	"fmt"
	"strings"
	"testing"

	"tidemark/events"
)

func TestCheckBandwidth(t *testing.T) {
	for _, c := range []struct {
		peer events.PeerAdded
		rate uint64
		want string
	}{
		{rate: bandwidthMin, want: "<nil>"},
		{rate: bandwidthMin - 1, want: "lowest cap"},
		{rate: 1e6, peer: events.PeerAdded{SameSite: true}, want: "no link"},
		{rate: 1e6, peer: events.PeerAdded{Direction: events.SendOnly}, want: "set the cap there"},
		{rate: 0, peer: events.PeerAdded{SameSite: true}, want: "<nil>"},
	} {
		if err := NewState().CheckBandwidth(c.peer, c.rate); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
