package main

import (
	"context"

	"github.com/nats-io/nats.go"

	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd"
)

// growAndStart starts the embedded NATS server. If a cluster is configured and the node has run alone, it first grows
// the node's store into the cluster.
func growAndStart(ctx context.Context, cfg natsd.Config, data string) (*natsd.Server, error) {
	start := func(ctx context.Context, cfg natsd.Config) (*natsd.Server, error) {
		return startAndRepair(ctx, cfg, data)
	}
	connect := func(s *natsd.Server) (natsd.Replicator, error) {
		return bus.Connect(bus.Config{Name: "tidemark growth", Log: cfg.Log, Replicas: natsd.Replicas, Options: []nats.Option{s.InProcess()}})
	}
	if err := natsd.Grow(ctx, cfg, natsd.GrowthMeans{StartAlone: start, Connect: connect}); err != nil {
		return nil, err
	}
	return start(ctx, cfg)
}

// awaitSite keeps a cluster node from creating a site while another node brings an existing one, and from using that
// site before it is complete.
func (p *process) awaitSite(ctx context.Context) error {
	if p.nats == nil {
		return nil
	}
	return p.nats.AwaitSite(ctx)
}
