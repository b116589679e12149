package state

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestSynchronousNeedsAnotherSite(t *testing.T) {
	on, off := true, false
	west := events.PeerAdded{Direction: events.SendOnly}
	for name, c := range map[string]struct {
		peer      events.PeerAdded
		disabled  bool
		was, want events.WhenAway
		request   api.JournalSetRequest
		refused   bool
	}{
		"waits by default":       {peer: west, request: api.JournalSetRequest{Synchronous: &on}, want: events.AwayWait},
		"keeps what was chosen":  {peer: west, was: events.AwayDegrade, request: api.JournalSetRequest{Synchronous: &on}, want: events.AwayDegrade},
		"another setting":        {peer: west, was: events.AwayWait, want: events.AwayWait},
		"ends in any case":       {disabled: true, was: events.AwayWait, request: api.JournalSetRequest{Synchronous: &off}},
		"degrades in any case":   {disabled: true, was: events.AwayWait, request: api.JournalSetRequest{WhenAway: events.AwayDegrade}, want: events.AwayDegrade},
		"is not synchronous":     {peer: west, request: api.JournalSetRequest{WhenAway: events.AwayWait}, refused: true},
		"mirroring is off":       {peer: west, disabled: true, request: api.JournalSetRequest{Synchronous: &on}, refused: true},
		"a pool of this site":    {peer: events.PeerAdded{Direction: events.SendOnly, SameSite: true}, request: api.JournalSetRequest{Synchronous: &on}, refused: true},
		"a peer that only sends": {peer: events.PeerAdded{Direction: events.ReceiveOnly}, request: api.JournalSetRequest{Synchronous: &on}, refused: true},
	} {
		p, d := &Pool{Mirroring: !c.disabled, Peers: map[string]events.PeerAdded{"beef": c.peer}}, &Directory{}
		d.Journal.Synchronous = c.was
		if got, err := p.SynchronousWith(d, c.request); (err != nil) != c.refused || err == nil && got != c.want {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
}
