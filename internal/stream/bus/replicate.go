package bus

import (
	"context"
	"fmt"
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
)

// replicated returns the configuration of a stream that so many servers keep, wherever they are.
func replicated(cfg jetstream.StreamConfig, replicas int) jetstream.StreamConfig {
	cfg.Replicas, cfg.Placement = replicas, nil
	// Only facts are published in batches.
	cfg.AllowAtomicPublish = replicas > 1 && slices.ContainsFunc(events.SiteStreams(), func(s events.Stream) bool { return s.Name == cfg.Name })
	return cfg
}

// Replicate makes a stream of a cluster like one that this bus would create: kept by [Bus.Replicas] servers, and bound
// to none of them. It does not wait until they have it all. Writers and readers go on.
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
