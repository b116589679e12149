package main

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/beat"
)

// awaitCluster waits until the cluster has elected its leaders.
func (p *process) awaitCluster(ctx context.Context) error {
	for p.cfg.natsCluster() != nil {
		try, cancel := context.WithTimeout(ctx, 2*time.Second) // a question before the first election is lost
		err := p.bus.EnsureStreams(try, events.SiteStreams())
		cancel()
		if err == nil || !beat.Sleep(ctx, retryWait) {
			break
		}
	}
	return ctx.Err()
}
