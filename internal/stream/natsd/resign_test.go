package natsd_test

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/natsd"
)

// A new version of the server may keep its groups elsewhere. TestNemesis in e2e stalls a real disk.
func TestLeaderResignsWhenItsDiskHangs(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	nodes := sitetest.StartCluster(t, "east", 3)
	js, err := jetstream.New(nodes[0].Bus.Conn())
	if err != nil {
		t.Fatal(err)
	}
	leader := func(other string) (name string) {
		sitetest.Eventually(t, "a leader other than "+other, func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if stream, err := js.Stream(ctx, events.StreamPools); err == nil {
				name = stream.CachedInfo().Cluster.Leader
			}
			return name != "" && name != other
		})
		return name
	}
	first := leader("")
	for _, node := range nodes {
		if node.Node.Name == first {
			sitetest.Run(t, func(ctx context.Context) error { natsd.Hang(ctx, node.Server); return nil })
		}
	}
	leader(first)
}
