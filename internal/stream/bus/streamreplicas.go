package bus

import (
	"context"
	"fmt"
)

// StreamReplicas returns the configured number of replicas of a stream, or [ErrNotFound].
func (b *Bus) StreamReplicas(ctx context.Context, stream string) (int, error) {
	s, err := b.js.Stream(ctx, stream)
	if err != nil {
		return 0, fmt.Errorf("look at stream %s: %w", stream, streamError(err))
	}
	return max(s.CachedInfo().Config.Replicas, 1), nil
}
