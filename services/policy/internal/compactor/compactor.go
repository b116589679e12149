package compactor

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
	"tidemark/services/policy/internal/statelog"
	"tidemark/services/policy/internal/timeouts"
)

const (
	// afterDefault is how many messages a stream takes before it is worth a snapshot. A reader needs about a tenth of a
	// second for them.
	afterDefault = 10_000
	// largeMin is how many messages must have come before a stream's bytes alone make a snapshot due.
	largeMin = 16
	// retryDelayMax is the longest pause after a check has failed.
	retryDelayMax = time.Minute
)

// Config has the dependencies of a [Compactor].
type Config struct {
	StateLog *statelog.Log
	Bus      *bus.Bus
	Node     site.Node
	Log      *slog.Logger
	Timeouts timeouts.Timeouts
	// After replaces afterDefault, unless it is zero.
	After uint64
}

// Compactor compacts the control streams of a site.
type Compactor struct {
	cfg     Config
	streams []*stream // POOLS is the first

	mu   sync.Mutex
	full []api.FullStream
}

// stream is what the compactor knows of one stream.
type stream struct {
	name  string
	state bus.State // with its own limit
	// ended is the sequence of the last message that claims to end a snapshot, when this service last purged the stream.
	ended uint64
	// snapshot is the end of the snapshot that it purged for, at the sequence snapshotAt, or zero.
	snapshot   events.StreamSnapshotEnded
	snapshotAt uint64
}

// New returns a compactor that does nothing before Run.
func New(cfg Config) *Compactor {
	cfg.After = cmp.Or(cfg.After, afterDefault)
	c := &Compactor{cfg: cfg}
	for _, name := range events.CompactedStreams() {
		c.streams = append(c.streams, &stream{name: name})
	}
	return c
}

// Run checks at intervals whether the control streams need compacting, until ctx ends. It must be called only once the
// site's state has been read from the streams.
func (c *Compactor) Run(ctx context.Context) {
	for failures := 0; ; {
		err := c.Check(ctx)
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			failures++
			c.cfg.Log.Warn("the control streams are not compacted; retrying", "error", err)
		default:
			failures = 0
		}
		if !wait.Sleep(ctx, wait.Delay(c.cfg.Timeouts.Compact, retryDelayMax, failures)) {
			return
		}
	}
}

// errBusy means that another policy service is compacting a stream.
var errBusy = errors.New("another policy service compacts the stream")

// Check raises the size limit of each control stream that is nearly full, and replaces the old messages of each stream
// that is due by a snapshot. It is no error if another node's policy service is doing that. Only one call may run at a
// time.
func (c *Compactor) Check(ctx context.Context) error {
	var err error
	for _, s := range c.streams {
		roomErr := c.makeRoom(ctx, s, 0)
		err = cmp.Or(err, roomErr)
	}
	// Compact even after a failure: a stream whose limit could not be raised may still have room for a snapshot.
	compactErr := c.compactDue(ctx)
	anotherIsAtIt := errors.Is(compactErr, errBusy) || errors.Is(compactErr, bus.ErrOvertaken)
	if !anotherIsAtIt {
		err = cmp.Or(err, compactErr)
	}
	c.report(err)
	return err
}

// makeRoom adjusts the size limit of a stream so that it has room, also for the given number of further bytes; see
// [bus.Bus.MakeRoom]. It stores the stream's current size and limit in s.state, if they could be read.
func (c *Compactor) makeRoom(ctx context.Context, s *stream, more uint64) error {
	state, err := c.cfg.Bus.MakeRoom(ctx, s.name, more)
	if state != (bus.State{}) {
		s.state = state
	}
	return err
}

// compactDue writes a snapshot of each control stream that has grown enough, and purges the messages that the snapshot
// replaces. It first completes any purge that a policy service, at any node, has left undone.
func (c *Compactor) compactDue(ctx context.Context) error {
	for _, s := range c.streams {
		if err := c.purge(ctx, s); err != nil {
			return err
		}
	}

	due := func(s *stream) bool { return s.isDue(c.cfg.After) }
	if !slices.ContainsFunc(c.streams, due) {
		return nil
	}
	for _, s := range c.streams {
		// The first snapshot of POOLS marks the site as compacted, before any other stream loses a message.
		marksSite := s.name == events.StreamPools && s.snapshotAt == 0
		if due(s) || marksSite {
			if err := c.round(ctx, s); err != nil {
				return err
			}
		}
	}
	return nil
}

// isDue reports whether the stream needs a new snapshot. It does once the messages since the last snapshot number at
// least after, and at least as many as that snapshot has facts. It also does if the stream takes far more bytes than
// the snapshot.
//
// With this rule, a starting service reads at most about twice as much as the snapshot holds. And over time, snapshots
// write only about one fact for each new fact.
func (s *stream) isDue(after uint64) bool {
	covered := max(s.snapshotAt, s.state.First-1)
	since := s.state.Last - min(s.state.Last, covered)
	manyMessages := since >= max(after, s.snapshot.Facts)
	manyBytes := since >= largeMin && s.state.Bytes > 4*bus.PurgeSlack+2*s.snapshot.Bytes
	return manyMessages || manyBytes
}

// report records the streams that [Compactor.Full] returns, after a check that ended with err. If the check failed,
// those are the streams that are more than half full. Otherwise there are none.
func (c *Compactor) report(err error) {
	var full []api.FullStream
	for _, s := range c.streams {
		if err != nil && s.state.MaxBytes > 0 && s.state.Bytes > s.state.MaxBytes/2 {
			full = append(full, api.FullStream{
				Stream: s.name, Bytes: s.state.Bytes, MaxBytes: s.state.MaxBytes, Code: string(fault.CodeOf(err)), Reason: err.Error(),
			})
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.full = full
}

// Full returns the streams that were more than half full when the last check failed.
func (c *Compactor) Full() []api.FullStream {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.full
}
