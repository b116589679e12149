package statelog

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

const (
	// probeInterval is how often a replicated log is probed.
	probeInterval = time.Second
	// staleQueryTimeout is how long a query waits for a log that has lost its quorum.
	staleQueryTimeout = 200 * time.Millisecond
)

// quorumProbe tracks how long a replicated log has not replied, so that each request need not find that out itself.
type quorumProbe struct {
	bus      *bus.Bus
	election time.Duration             // Timeouts.Election
	since    atomic.Pointer[time.Time] // start of the probe in progress
}

// ProbeQuorum probes the log until ctx ends. A single server has no quorum to lose, and is not probed.
func (l *Log) ProbeQuorum(ctx context.Context) {
	s := &l.probe
	for s.bus.Replicas() > 1 && wait.Sleep(ctx, probeInterval) {
		began := time.Now()
		s.since.Store(&began)
		for _, stream := range Streams() {
			for err := bus.ErrNoQuorum; errors.Is(err, bus.ErrNoQuorum) && ctx.Err() == nil; {
				_, err = s.bus.State(ctx, stream)
			}
		}
		s.since.Store(nil)
	}
}

// quorumLost reports whether the log has been silent for longer than an election takes.
func (s *quorumProbe) quorumLost() bool {
	since := s.since.Load()
	return since != nil && time.Since(*since) >= s.election
}

// guard runs await, and cancels it with [bus.ErrNoQuorum] once timeout has passed and the quorum is lost. It keeps
// waiting for a log that is only slow.
func (s *quorumProbe) guard(ctx context.Context, timeout time.Duration, await func(context.Context) error) error {
	if s.bus.Replicas() == 1 {
		return await(ctx)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		for pause := timeout; wait.Sleep(ctx, pause); pause = staleQueryTimeout {
			if s.quorumLost() {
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
