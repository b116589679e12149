package scrub

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
)

const (
	// sourceInterval is how often a copy asks its sources, unless the node has many such copies: it then lets one ask
	// every sourceGap.
	sourceInterval = 2 * time.Second
	sourceGap      = 500 * time.Millisecond
)

// FollowSources makes the leader start a scrub after each one that has repaired blocks at a source, because this site may
// have copied those while they were wrong. The scrub finds them, since a good block wins against an unproven one.
// repaired returns when the last such scrub has ended, or zero. FollowSources returns when ctx ends, or when the open copy
// has no unproven blocks.
func (s *Scrubber) FollowSources(ctx context.Context, blocks Blocks, repaired func(context.Context) events.Instant) {
	for blocks.Totals().UnprovenBytes > 0 && wait.Sleep(ctx, sourceInterval) {
		select {
		case s.cfg.Node.polling <- struct{}{}:
			time.AfterFunc(sourceGap, s.cfg.Node.polling.release)
		case <-ctx.Done():
			return
		}
		ended := repaired(ctx)
		outdated := blocks.Totals().UnprovenBytes > 0
		s.mu.Lock()
		if outdated = outdated && s.open != nil && ended > s.record.SourceRepaired; outdated {
			s.record.SourceRepaired, s.record.Outdated = ended, true
			s.changed.Notify()
		}
		s.mu.Unlock()
		if outdated {
			s.save()
		}
	}
}

func (s *Scrubber) outdated() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.record.Outdated
}
