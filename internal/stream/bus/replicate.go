package bus

import (
	"context"
	"fmt"
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
)

// replicated returns a stream's configuration with so many replicas, on any servers.
func replicated(cfg jetstream.StreamConfig, replicas int) jetstream.StreamConfig {
	cfg.Replicas, cfg.Placement = replicas, nil
	// Only facts are published in batches.
	cfg.AllowAtomicPublish = replicas > 1 && slices.ContainsFunc(events.SiteStreams(), func(s events.Stream) bool { return s.Name == cfg.Name })
	return cfg
}

// Replicate reconfigures a stream as this bus would create it: with [Bus.Replicas] replicas, and no placement. It does
// not wait until the replicas have caught up. Writers and readers continue.
func (b *Bus) Replicate(ctx context.Context, stream string) error {
	s, err := b.js.Stream(ctx, stream)
	if err == nil {
		cfg := replicated(s.CachedInfo().Config, b.Replicas())
		cfg.AllowDirect = true
		_, err = b.js.UpdateStream(ctx, cfg)
	}
	if err != nil {
		return fmt.Errorf("give stream %s %d replicas: %w", stream, b.Replicas(), streamError(err))
	}
	return nil
}
