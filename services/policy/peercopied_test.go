package policy_test

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
)

// copied is a site that runs from a copy of another one's data folder.
func (s *standing) copied() *standing {
	s.t.Helper()
	c := &standing{world: newWorld(s.t, s.node.Site.Name)}
	c.node.Site = s.node.Site
	for _, f := range s.facts(events.StreamPools) {
		c.publish(events.StreamPools, f)
	}
	c.start()
	return c
}

// A copy of a site that runs beside it neither takes its place at a peer, nor ends what the site has with that.
// When the site is gone, it may do both.
func TestCopyOfAPeer(t *testing.T) {
	t.Parallel()
	east, west := stand(t, "east"), stand(t, "west")
	west.follows(east.world, events.ReceiveAndSend)
	east.awaitContact("west is reached", reached)
	copied := west.copied()
	copied.awaitContact("east does not take it for west", func(c api.Contact) bool { return c.BackError != "" })
	if url := east.peers()[0].URL; url != west.server.URL() {
		t.Errorf("west is reached at %s, not at %s", url, west.server.URL())
	}
	leave := api.Leave{
		Correspondents: api.Correspondents{From: west.node.Site.UUID, To: east.node.Site.UUID},
		Ending:         api.Ending{Pool: "vms"},
	}
	east.refused(fault.Denied, api.SharedLeave("vms"), unsigned(t, leave), "copy")
	if len(east.peers()) != 1 {
		t.Error("the copy has ended the mirroring")
	}
	west.stop()
	copied.stop()
	copied.start()
	east.eventually("the copy is reached", func() bool { return east.peers()[0].URL == copied.server.URL() })
	call[api.Nothing](copied.world, api.PeerRemove, api.PeerRemoveRequest{Pool: "vms", Peer: "east"})
	east.eventually("it has ended the mirroring", func() bool { return len(east.peers()) == 0 })
}

func unsigned(t *testing.T, body any) api.Signed {
	t.Helper()
	signed, err := peers.Dialer{}.Sign("", "vms", body)
	if err != nil {
		t.Fatal(err)
	}
	return signed
}
