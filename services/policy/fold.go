package policy

import (
	"context"
	"errors"
	"log/slog"
	"sync"

	"tidemark/events"
	"tidemark/internal/bus"
	"tidemark/internal/fault"
)

// ledger is the state of the site as its streams have it, and the only way to add to them.
type ledger struct {
	fold *bus.Fold

	mu    sync.Mutex // never held during I/O
	state *State
}

func newLedger(b *bus.Bus, log *slog.Logger, m *metrics) *ledger {
	l := &ledger{state: NewState()}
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

// follow folds the streams, and the newest measure of each copy, until ctx ends. observe runs under
// the lock, after the state has taken a fact.
func (l *ledger) follow(ctx context.Context, observe func(seq uint64, fact events.Fact)) error {
	evolve := func(seq uint64, fact events.Fact) {
		l.state.Evolve(seq, fact)
		observe(seq, fact)
	}
	measure := func(seq uint64, fact events.Fact) {
		if _, ok := fact.(*events.DirectoryMeasured); ok {
			evolve(seq, fact)
		}
	}
	sources := []bus.Source{{Stream: events.StreamPositions, Newest: events.MeasuresSubject, Evolve: measure}}
	for _, stream := range streams() {
		sources = append(sources, bus.Source{Stream: stream, Evolve: evolve})
	}
	return l.fold.Follow(ctx, sources...)
}

// read runs look under the lock.
func (l *ledger) read(look func(*State)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	look(l.state)
}

// await returns when condition holds, or with ctx's error. condition runs under the lock.
func (l *ledger) await(ctx context.Context, condition func() bool) error {
	return l.fold.Await(ctx, bus.AnyStream, condition)
}

// current returns when the state holds every command that was answered before the call,
// by this service or by another, and the acknowledgements that it waited for.
func (l *ledger) current(ctx context.Context) error {
	if err := l.fold.CatchUp(ctx, events.StreamPools, events.StreamDirectories, events.StreamNotifications); err != nil {
		return fault.New(codeOf(err), "read the state of the site: %w", err)
	}
	return nil
}

// commit publishes the fact that decide makes of the newest state; see [bus.Fold.Commit].
func (l *ledger) commit(ctx context.Context, stream string, decide func() (events.Fact, error)) (uint64, error) {
	return l.fold.Commit(ctx, stream, decide)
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
