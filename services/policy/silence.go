package policy

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

const (
	// probeEvery is how often it is asked for a sign of life.
	probeEvery = time.Second
	// glanceTime is how long a query waits for a log that has lost its quorum.
	glanceTime = 200 * time.Millisecond
)

// silence knows for how long a replicated log has not answered, so that not each request has to find that out.
type silence struct {
	bus      *bus.Bus
	election time.Duration             // Timeouts.Election
	since    atomic.Pointer[time.Time] // when the probe that is under way began
}

// watch probes the log until ctx ends. One of a single server has no quorum to lose.
func (s *silence) watch(ctx context.Context) {
	for s.bus.Replicas() > 1 && wait.Sleep(ctx, probeEvery) {
		began := time.Now()
		s.since.Store(&began)
		for _, stream := range streams() {
			for err := bus.ErrNoQuorum; errors.Is(err, bus.ErrNoQuorum) && ctx.Err() == nil; {
				_, err = s.bus.State(ctx, stream)
			}
		}
		s.since.Store(nil)
	}
}

// lasts reports whether no election explains the silence any more.
func (s *silence) lasts() bool {
	since := s.since.Load()
	return since != nil && time.Since(*since) >= s.election
}

// bear runs what waits for the log, and ends it with [bus.ErrNoQuorum] once patience is over and the silence lasts.
// A log that is only slow is waited for.
func (s *silence) bear(ctx context.Context, patience time.Duration, await func(context.Context) error) error {
	if s.bus.Replicas() == 1 {
		return await(ctx)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		for pause := patience; wait.Sleep(ctx, pause); pause = glanceTime {
			if s.lasts() {
				cancel(bus.ErrNoQuorum)
			}
		}
	}()
	err := await(ctx)
	if cause := context.Cause(ctx); err != nil && errors.Is(cause, bus.ErrNoQuorum) {
		return cause
	}
	return err
}
