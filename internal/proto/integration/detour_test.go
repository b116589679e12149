package integration_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/detour"
	"tidemark/internal/proto/rpc"
)

// A client that was given one address goes on through the others once that server is cut off, and has withdrawn them.
func TestDetoursAroundAnIsolatedServer(t *testing.T) {
	tier.Medium(t)
	sites, routes := sitetest.StartClusterWithRoutes(t, "east", 3)
	var good atomic.Value // the one server that passes the probe
	good.Store("n1")
	probe := func(_ context.Context, nc *nats.Conn) error {
		if nc.ConnectedServerName() != good.Load() {
			return errors.New("no quorum")
		}
		return nil
	}
	nc, err := nats.Connect(sites[0].Server.URL(), detour.Allow(probe))
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	stop, err := rpc.Serve(t.Context(), sites[1].Bus.Conn(), slog.New(slog.DiscardHandler),
		rpc.On("question", func(context.Context, struct{}) (string, error) { return "answer", nil }))
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	ask := func() error {
		_, err := call[string](t.Context(), nc, "question", struct{}{}, rpc.Options{Exchange: rpc.Taken})
		return err
	}
	var others []*detour.Conn
	sitetest.Eventually(t, "both other servers are reached", func() bool {
		others = slices.Collect(detour.Others(t.Context(), nc))
		return len(others) == 2
	})

	routes.Isolate("n1")
	sitetest.Eventually(t, "the service is out of reach, and no server that fails the probe is used", func() bool { return rpc.IsNoResponder(ask()) })
	next, err := nats.Connect(sites[0].Server.URL(), nats.IgnoreDiscoveredServers(), detour.Allow(nil), detour.Inherit(nc))
	if err != nil {
		t.Fatal(err)
	}
	defer next.Close()
	sitetest.Eventually(t, "a connection that replaces the first reaches both other servers", func() bool {
		return len(slices.Collect(detour.Others(t.Context(), next))) == 2
	})
	good.Store("n3")
	sitetest.Eventually(t, "the request takes a detour", func() bool { return ask() == nil })
	if at := nc.ConnectedServerName(); at != "n1" {
		t.Errorf("a request has moved the connection to %s", at)
	}
	sitetest.Eventually(t, "the connection moves", func() bool {
		detour.Settle(t.Context(), nc)
		return nc.ConnectedServerName() == "n3"
	})

	nc.Close()
	for _, other := range others {
		<-other.Closed
	}
}
