package policy_test

import (
	"net"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest/tier"
)

// A site is found at its new address though nothing answers at the old one, not even with a refusal.
func TestPeerMovesFromADeadMachine(t *testing.T) {
	tier.Long(t)
	t.Parallel() // it waits
	dead, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer dead.Close()
	raw, err := dead.(*net.TCPListener).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	if err := raw.Control(func(fd uintptr) { err = syscall.Listen(int(fd), 0) }); err != nil {
		t.Fatal(err)
	}
	conn, err := net.Dial("tcp", dead.Addr().String()) // there is room for this one alone
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	east, west := stand(t, "east"), stand(t, "west")
	east.publish(events.StreamPools, &events.PeerAdded{
		Pool: "vms", Peer: west.node.Site.UUID, Site: "west", URL: "nats://" + dead.Addr().String(), Direction: events.ReceiveAndSend, At: 1,
	})
	west.publish(events.StreamPools, &events.PeerAdded{
		Pool: "vms", Peer: east.node.Site.UUID, Site: "east", URL: east.server.URL(), Direction: events.ReceiveAndSend, At: 1,
	})
	east.eventually("west is known where it is", func() bool { return east.peers()[0].URL == west.server.URL() })
}
