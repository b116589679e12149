package peers_test

import (
	"net"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/mirror/link"
	"tidemark/internal/mirror/peers"
)

func TestStoredListMayHaveASlash(t *testing.T) {
	want := []string{"tls://[2001:db8::1]:1", "tls://[2001:db8::2]:1"}
	for _, list := range []string{peers.List(want, 1024), want[0] + "/," + want[1]} {
		if got := peers.Addresses(list); !slices.Equal(got, want) {
			t.Errorf("%q has %q", list, got)
		}
	}
}

// One node is dead, and one takes connections and says nothing.
func TestWhicheverNodeAnswersIsReached(t *testing.T) {
	tier.Medium(t)
	at := sitetest.Start(t, "east")
	list := at.Node.URL
	for _, dead := range []bool{false, true} {
		l, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = l.Close() }()
		if list += ",nats://" + l.Addr().String(); dead {
			_ = l.Close()
		}
	}
	for range 4 { // the order is by chance
		began := time.Now()
		nc, err := peers.Reach(nil, list, nats.Timeout(20*time.Second), nats.NoReconnect())
		if err != nil {
			t.Fatal(err)
		}
		nc.Close()
		links := link.New("test", peers.Dialer{}, at.Log)
		_, err = links.Join(t.Context(), events.PeerAdded{Peer: "beef", URL: list})
		if links.Close(); err != nil {
			t.Fatal(err)
		}
		sitetest.Prompt(t, "reaching it twice", began, 3*time.Second)
	}
}
