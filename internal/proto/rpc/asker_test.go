package rpc_test

import (
	"context"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// Requests of one connection have one caller id, which no other connection has, with or without a custom inbox prefix.
func TestCallerDistinguishesConnections(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	serve(t, at.Bus.Conn(), rpc.On("test.who", func(ctx context.Context, _ api.Nothing) (string, error) { return rpc.Caller(ctx), nil }))
	known := map[string]bool{rpc.Caller(t.Context()): true} // no caller
	for _, options := range [][]nats.Option{nil, nil, {nats.CustomInboxPrefix("_INBOX.KEY")}, {nats.CustomInboxPrefix("_INBOX.KEY")}} {
		nc, err := nats.Connect(at.Server.URL(), options...)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(nc.Close)
		first, err := rpc.Call[string](within(t), nc, "test.who", api.Nothing{})
		if err != nil || known[first] {
			t.Fatalf("%v: asker %q, and there were %v", err, first, known)
		}
		known[first] = true
		for range 3 {
			if again, err := rpc.Call[string](within(t), nc, "test.who", api.Nothing{}); err != nil || again != first {
				t.Errorf("%v: asker %q, and %q before", err, again, first)
			}
		}
	}
}
