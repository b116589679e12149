package main

import (
	"context"

	"github.com/nats-io/nats.go"

	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd"
)

// startGrown runs the embedded NATS. The store of a node that has run alone first grows into the
// cluster, if one is named.
func startGrown(ctx context.Context, cfg natsd.Config, data string) (*natsd.Server, error) {
	start := func(ctx context.Context, cfg natsd.Config) (*natsd.Server, error) { return startMended(ctx, cfg, data) }
	connect := func(s *natsd.Server) (natsd.Replicator, error) {
		return bus.Connect(bus.Config{Name: "tidemark growth", Log: cfg.Log, Replicas: natsd.Replicas, Options: []nats.Option{s.InProcess()}})
	}
	if err := natsd.Grow(ctx, cfg, natsd.GrowthMeans{StartAlone: start, Connect: connect}); err != nil {
		return nil, err
	}
	return start(ctx, cfg)
}

// awaitSite keeps a node of a cluster from founding a site where another node brings one, and from
// using that before it is whole.
func (p *process) awaitSite(ctx context.Context) error {
	if p.nats == nil {
		return nil
	}
	return p.nats.AwaitSite(ctx)
}
