// Package statelog folds the streams of a site into its [state.State], guards that state with a lock, and appends facts
// on condition that they were decided on the latest state.
package statelog

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/timeouts"
)

// Log is the site's state as folded from its streams, and the only way to append to them. It passes the state to
// callbacks that run under its lock, so any function that receives the state holds the lock.
type Log struct {
	// Fold serves callers that wait for the streams without a quorum timeout. Its callbacks run under the lock.
	Fold *bus.Fold

	probe    quorumProbe
	timeouts timeouts.Timeouts

	mu    sync.Mutex // never held during I/O
	state *state.State
}

// New returns a log with an empty state, which [Log.Follow] fills.
func New(b *bus.Bus, c bus.FoldConfig, t timeouts.Timeouts) *Log {
	l := &Log{state: state.NewState(), probe: quorumProbe{bus: b, election: t.Election}, timeouts: t}
	l.Fold = bus.NewFold(b, &l.mu, c)
	return l
}

// Streams returns the streams that the state is folded from.
func Streams() []string {
	return []string{events.StreamPools, events.StreamDirectories, events.StreamInstances, events.StreamNotifications}
}

// Follow applies the facts of the control streams to the state until ctx ends. From the stream POSITIONS it applies
// only the latest reports on the size and health of each copy. observe runs under the lock after each fact has been
// applied.
func (l *Log) Follow(ctx context.Context, observe func(st *state.State, seq uint64, fact events.Fact)) error {
	evolve := func(seq uint64, fact events.Fact) {
		l.state.Evolve(seq, fact)
		observe(l.state, seq, fact)
	}
	measure := func(seq uint64, fact events.Fact) {
		switch fact.(type) {
		case *events.DirectoryMeasured, *events.CopyReported:
			evolve(seq, fact)
		}
	}
	sources := []bus.Source{
		{Stream: events.StreamPositions, Newest: events.MeasuresSubject, Evolve: measure},
		{Stream: events.StreamPositions, Newest: events.ConditionsSubject, Evolve: measure},
	}
	for _, stream := range Streams() {
		sources = append(sources, bus.Source{Stream: stream, Evolve: evolve})
	}
	return l.Fold.Follow(ctx, sources...)
}

// FollowCommits applies the commit positions of the journals' followers to the state until ctx ends. It starts only
// once some directory is configured with standbys, so a site without standbys does not read them at all. It uses a
// separate [bus.Fold], so that these frequent facts wake neither the controller nor the callers of Await.
func (l *Log) FollowCommits(ctx context.Context, b *bus.Bus) error {
	if err := l.AwaitIn(ctx, events.StreamDirectories, func(st *state.State) bool { return st.Clustered }); err != nil {
		return err
	}
	return bus.NewFold(b, &l.mu, bus.FoldConfig{}).Follow(ctx, bus.Source{
		Stream: events.StreamPositions, Newest: events.ClientsSubject("*"),
		Evolve: func(seq uint64, fact events.Fact) {
			if _, ok := fact.(*events.PositionCommitted); ok {
				l.state.Evolve(seq, fact)
			}
		},
	})
}

// View runs f under the lock.
func (l *Log) View(f func(*state.State)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f(l.state)
}

// Get returns the result of f on the state as folded so far.
func Get[T any](l *Log, f func(*state.State) T) (out T) {
	l.View(func(st *state.State) { out = f(st) })
	return out
}

// Query returns the result of f after [Log.Sync].
func Query[T any](ctx context.Context, l *Log, f func(*state.State) (T, error)) (out T, err error) {
	if err = l.Sync(ctx); err == nil {
		l.View(func(st *state.State) { out, err = f(st) })
	}
	return out, err
}

// QueryOrStale catches up with the streams and returns the result of f on the state, for results that are only
// displayed. If the site's NATS servers have lost their quorum, it does not fail. It calls f with the last known state
// and with noQuorum set, and marks any error of f as possibly outdated.
func QueryOrStale[T any](ctx context.Context, l *Log, f func(st *state.State, noQuorum bool) (T, error)) (out T, err error) {
	err = l.CatchUp(ctx, staleQueryTimeout, commandStreams()...)
	noQuorum := errors.Is(err, bus.ErrNoQuorum)
	if err != nil && !noQuorum {
		return out, err
	}
	l.View(func(st *state.State) { out, err = f(st, noQuorum) })
	if err != nil && noQuorum {
		err = fault.New(fault.CodeOf(err), "%w (%s)", err, api.StaleNote).Because(fault.Stale)
	}
	return out, err
}

// Await returns when condition is true, or with ctx's error.
func (l *Log) Await(ctx context.Context, condition func(*state.State) bool) error {
	return l.AwaitIn(ctx, bus.AnyStream, condition)
}

// AwaitIn is like Await, for a condition that only facts of one stream can change.
func (l *Log) AwaitIn(ctx context.Context, stream string, condition func(*state.State) bool) error {
	return l.Fold.Await(ctx, stream, func() bool { return condition(l.state) })
}

// Sync returns once the state includes every command that any policy service answered before the call, and the
// acknowledgements that those commands waited for.
func (l *Log) Sync(ctx context.Context) error {
	return l.CatchUp(ctx, l.timeouts.Quorum, commandStreams()...)
}

// commandStreams returns the streams that contain commands and their acknowledgements.
func commandStreams() []string {
	return []string{events.StreamPools, events.StreamDirectories, events.StreamNotifications}
}

// CatchUp is [bus.Fold.CatchUp] for a request. It fails after timeout if the log has lost its quorum.
func (l *Log) CatchUp(ctx context.Context, timeout time.Duration, streams ...string) error {
	err := l.probe.guard(ctx, timeout, func(ctx context.Context) error { return l.Fold.CatchUp(ctx, streams...) })
	if err != nil {
		return fault.New(CodeOf(err), "read the state of the site: %w", err)
	}
	return nil
}

// Commit publishes the fact that decide derives from the latest state; see [bus.Fold.Commit].
func (l *Log) Commit(ctx context.Context, stream string, decide func(*state.State) (events.Fact, error)) (seq uint64, err error) {
	err = l.probe.guard(ctx, l.timeouts.Quorum, func(ctx context.Context) error {
		seq, err = l.Fold.Commit(ctx, stream, func() (events.Fact, error) { return decide(l.state) })
		return err
	})
	if errors.Is(err, bus.ErrNoQuorum) {
		err = fault.New(fault.NoQuorum, "%w; the change may still take effect when it is back", err)
	}
	return seq, err
}

// CommitAll publishes the batches that decide derives from the latest state; see [bus.Fold.CommitAll].
func (l *Log) CommitAll(ctx context.Context, decide func(*state.State) ([]bus.Batch, error)) error {
	return l.Fold.CommitAll(ctx, func() ([]bus.Batch, error) { return decide(l.state) })
}

// Change carries out one command by publishing at most one fact in a stream. It first catches up with the streams.
// check then validates the command against the latest state, and returns the fact to publish, or nil if there is
// nothing to change. check runs again if another writer appended first. Change returns the fact's sequence. The
// parameter what describes the command in error messages.
func (l *Log) Change(ctx context.Context, what, stream string, check func(*state.State) (events.Fact, error)) (uint64, error) {
	if err := l.Sync(ctx); err != nil {
		return 0, err
	}
	seq, err := l.Commit(ctx, stream, check)
	if err != nil {
		if code := CodeOf(err); code == fault.Internal || code == fault.NoSpace || code == fault.Timeout {
			return 0, fault.New(code, "%s: %w", what, err)
		}
		return 0, err
	}
	return seq, nil
}

// ChangePool is like Change, for a pool that must exist.
func (l *Log) ChangePool(ctx context.Context, what, pool string, check func(*state.State, *state.Pool) (events.Fact, error)) error {
	_, err := l.Change(ctx, what+" "+pool, events.StreamPools, func(st *state.State) (events.Fact, error) {
		p := st.Pools[pool]
		if p == nil {
			return nil, state.NoPoolError(pool)
		}
		return check(st, p)
	})
	return err
}

// Settle waits for a condition for at most Timeouts.Settle. Expiry is not an error.
func (l *Log) Settle(ctx context.Context, condition func(*state.State) bool) {
	ctx, cancel := context.WithTimeout(ctx, l.timeouts.Settle)
	defer cancel()
	_ = l.Await(ctx, condition)
}

// PeersOf returns the peers of a pool, including those without an address.
func (l *Log) PeersOf(pool string) []events.PeerAdded {
	var all []events.PeerAdded
	l.View(func(st *state.State) {
		if p := st.Pools[pool]; p != nil {
			all = slices.Collect(maps.Values(p.Peers))
		}
	})
	return all
}

// CodeOf is [fault.CodeOf], except that it returns NoSpace for a full stream, and Timeout for a cancelled context.
func CodeOf(err error) fault.Code {
	switch {
	case errors.Is(err, bus.ErrFull):
		return fault.NoSpace
	case errors.Is(err, context.Canceled):
		return fault.Timeout
	}
	return fault.CodeOf(err)
}

// Endpoint returns how other hosts reach the site of a node. The caller must not hold the lock.
func (l *Log) Endpoint(node site.Node) api.Endpoint {
	own := api.Endpoint{URL: node.URL, Auth: node.Auth, Authority: node.Authority}
	return Get(l, func(st *state.State) api.Endpoint { return st.Endpoint(node.Name, own, Now()) })
}

// Now returns the wall-clock time, for the timestamps of facts and for decisions. The clock may be stepped and may
// differ between nodes, so expiry must not depend on it alone.
func Now() events.Instant { return events.InstantOf(time.Now()) }

// StartProposalTimer starts the timer that expires f, a site's announcement that it intends to promote a directory. seq
// is the sequence of f. The proposal must expire because the process that made it may die, and it blocks other
// promotions. A proposal that is found in the stream at startup gets no timer, and expires by its timestamp. The caller
// must hold the lock.
func (l *Log) StartProposalTimer(seq uint64, f *events.PromotionProposed) {
	d := l.state.Directories[f.Directory]
	if d == nil || d.Proposal.Sequence != seq {
		return
	}
	d.Proposal.HasTimer = true
	time.AfterFunc(state.ProposalTimeout, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		// Look the directory up again, because loading a snapshot of the stream may have replaced its record.
		if d := l.state.Directories[f.Directory]; d != nil && d.Proposal.Sequence == seq {
			d.Proposal = state.Proposal{}
		}
	})
}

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

// ProbeQuorum queries the control streams once every probeInterval until ctx ends, to detect that the site's NATS
// servers have lost their quorum. It records when the unanswered probe began, so that requests can tell how long the
// streams have been silent. A single server has no quorum to lose, and is not probed.
func (l *Log) ProbeQuorum(ctx context.Context) {
	p := &l.probe
	for p.bus.Replicas() > 1 && wait.Sleep(ctx, probeInterval) {
		began := time.Now()
		p.since.Store(&began)
		for _, stream := range Streams() {
			for ctx.Err() == nil { // until the stream answers
				if _, err := p.bus.State(ctx, stream); !errors.Is(err, bus.ErrNoQuorum) {
					break
				}
			}
		}
		p.since.Store(nil)
	}
}

// quorumLost reports whether the log has been silent for longer than an election takes.
func (p *quorumProbe) quorumLost() bool {
	since := p.since.Load()
	return since != nil && time.Since(*since) >= p.election
}

// guard runs await, a function that waits for the control streams. Once timeout has passed, and the periodic probe
// shows that the NATS servers have lost their quorum, guard cancels await and returns [bus.ErrNoQuorum]. If the servers
// are only slow, it keeps waiting.
func (p *quorumProbe) guard(ctx context.Context, timeout time.Duration, await func(context.Context) error) error {
	if p.bus.Replicas() == 1 {
		return await(ctx)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		for pause := timeout; wait.Sleep(ctx, pause); pause = staleQueryTimeout {
			if p.quorumLost() {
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
