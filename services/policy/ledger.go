package policy

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/stream/bus"
)

// batchMax is how many directories are decided about at a time: what is decided is under way
// to the log together, and a command waits for one batch at most.
const batchMax = 128

// ledger is the state of the site as its streams have it, and the only way to add to them. It lends
// the state to callbacks that run under its lock: a function that is handed the state holds the lock.
type ledger struct {
	fold     *bus.Fold
	silence  silence
	timeouts Timeouts

	mu    sync.Mutex // never held during I/O
	state *State
}

func newLedger(b *bus.Bus, log *slog.Logger, m *metrics, timeouts Timeouts) *ledger {
	l := &ledger{state: NewState(), silence: silence{bus: b, election: timeouts.Election}, timeouts: timeouts}
	l.fold = bus.NewFold(b, &l.mu, bus.FoldConfig{
		Log: log, OnUnreadable: m.unreadable.Inc, OnOvertaken: m.overtaken.Inc,
		OnPublished: func(_ uint64, fact events.Fact) { m.published.WithLabelValues(fact.Kind()).Inc() },
	})
	return l
}

// streams returns what the state is folded from.
func streams() []string {
	return []string{events.StreamPools, events.StreamDirectories, events.StreamInstances, events.StreamNotifications}
}

// follow folds the streams, and the newest measure and condition of each copy, until ctx ends. observe runs under
// the lock, after the state has taken a fact.
func (l *ledger) follow(ctx context.Context, observe func(state *State, seq uint64, fact events.Fact)) error {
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
	for _, stream := range streams() {
		sources = append(sources, bus.Source{Stream: stream, Evolve: evolve})
	}
	return l.fold.Follow(ctx, sources...)
}

// followCommits folds commit positions until ctx ends, from when on a directory is to have copies: no other site
// pays for them. They have a fold of their own, so that none wakes the steering, or those who wait for the state.
func (l *ledger) followCommits(ctx context.Context, b *bus.Bus) error {
	if err := l.awaitIn(ctx, events.StreamDirectories, func(state *State) bool { return state.Clustered }); err != nil {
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

// read runs f under the lock.
func (l *ledger) read(f func(*State)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f(l.state)
}

// look returns what f makes of the state as far as it is folded.
func look[T any](l *ledger, f func(*State) T) (out T) {
	l.read(func(state *State) { out = f(state) })
	return out
}

// query returns what f makes of the state once that is [ledger.current].
func query[T any](ctx context.Context, l *ledger, f func(*State) (T, error)) (out T, err error) {
	if err = l.current(ctx); err == nil {
		l.read(func(state *State) { out, err = f(state) })
	}
	return out, err
}

// glance is query for what is only shown. While the log has no quorum f is given the state as it was folded last,
// and is told so.
func glance[T any](ctx context.Context, l *ledger, f func(state *State, noQuorum bool) (T, error)) (out T, err error) {
	err = l.catchUp(ctx, glanceTime, commandStreams()...)
	noQuorum := errors.Is(err, bus.ErrNoQuorum)
	if err != nil && !noQuorum {
		return out, err
	}
	l.read(func(state *State) { out, err = f(state, noQuorum) })
	if err != nil && noQuorum {
		err = fault.New(fault.CodeOf(err), "%w (as far as this node knows: the site has no quorum)", err)
	}
	return out, err
}

// await returns when condition holds, or with ctx's error.
func (l *ledger) await(ctx context.Context, condition func(*State) bool) error {
	return l.awaitIn(ctx, bus.AnyStream, condition)
}

// awaitIn is await for a condition that only the facts of one stream can change.
func (l *ledger) awaitIn(ctx context.Context, stream string, condition func(*State) bool) error {
	return l.fold.Await(ctx, stream, func() bool { return condition(l.state) })
}

// current returns when the state holds every command that was answered before the call,
// by this service or by another, and the acknowledgements that it waited for.
func (l *ledger) current(ctx context.Context) error {
	return l.catchUp(ctx, l.timeouts.Quorum, commandStreams()...)
}

// commandStreams returns where commands and their acknowledgements stand.
func commandStreams() []string {
	return []string{events.StreamPools, events.StreamDirectories, events.StreamNotifications}
}

// catchUp is [bus.Fold.CatchUp] for a request; see [silence.bear].
func (l *ledger) catchUp(ctx context.Context, patience time.Duration, streams ...string) error {
	err := l.silence.bear(ctx, patience, func(ctx context.Context) error { return l.fold.CatchUp(ctx, streams...) })
	if err != nil {
		return fault.New(codeOf(err), "read the state of the site: %w", err)
	}
	return nil
}

// commit publishes the fact that decide makes of the newest state; see [bus.Fold.Commit].
func (l *ledger) commit(ctx context.Context, stream string, decide func(*State) (events.Fact, error)) (seq uint64, err error) {
	err = l.silence.bear(ctx, l.timeouts.Quorum, func(ctx context.Context) error {
		seq, err = l.fold.Commit(ctx, stream, func() (events.Fact, error) { return decide(l.state) })
		return err
	})
	if errors.Is(err, bus.ErrNoQuorum) {
		err = fault.New(fault.NoQuorum, "%w; the change may still take effect when it is back", err)
	}
	return seq, err
}

// commitAll publishes the batches that decide makes of the newest state; see [bus.Fold.CommitAll].
func (l *ledger) commitAll(ctx context.Context, decide func(*State) ([]bus.Batch, error)) error {
	return l.fold.CommitAll(ctx, func() ([]bus.Batch, error) { return decide(l.state) })
}

// change makes one command durable: check looks at the newest state and returns the fact
// that says what was asked, or nil if that is so already.
func (l *ledger) change(ctx context.Context, what, stream string, check func(*State) (events.Fact, error)) (uint64, error) {
	if err := l.current(ctx); err != nil {
		return 0, err
	}
	seq, err := l.commit(ctx, stream, check)
	if err != nil {
		if code := codeOf(err); code == fault.Internal || code == fault.NoSpace || code == fault.Timeout {
			return 0, fault.New(code, "%s: %w", what, err)
		}
		return 0, err
	}
	return seq, nil
}

// changePool is change for a pool that must exist.
func (l *ledger) changePool(ctx context.Context, what, pool string, check func(*State, *Pool) (events.Fact, error)) error {
	_, err := l.change(ctx, what+" "+pool, events.StreamPools, func(state *State) (events.Fact, error) {
		p := state.Pools[pool]
		if p == nil {
			return nil, noPool(pool)
		}
		return check(state, p)
	})
	return err
}

// settle waits a while for a condition; in vain is no error.
func (l *ledger) settle(ctx context.Context, condition func(*State) bool) {
	ctx, cancel := context.WithTimeout(ctx, l.timeouts.Settle)
	defer cancel()
	_ = l.await(ctx, condition)
}

// peersOf returns the peers of a pool, also those that cannot be asked.
func (l *ledger) peersOf(pool string) []events.PeerAdded {
	var all []events.PeerAdded
	l.read(func(state *State) {
		if p := state.Pools[pool]; p != nil {
			all = slices.Collect(maps.Values(p.Peers))
		}
	})
	return all
}

// codeOf is fault.CodeOf for errors of the bus.
func codeOf(err error) fault.Code {
	switch {
	case errors.Is(err, bus.ErrFull):
		return fault.NoSpace
	case errors.Is(err, context.Canceled):
		return fault.Timeout
	}
	return fault.CodeOf(err)
}
