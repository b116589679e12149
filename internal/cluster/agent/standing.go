package agent

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

// standing is what INSTANCES says of one service of a node, from a moment on.
type standing struct {
	node, service string
	fold          *bus.Fold

	mu    sync.Mutex // over what follows
	alive string     // the incarnation that lives by the log; "" if none does, or none was named yet
	ended map[string]bool
}

func newStanding(b *bus.Bus, node, service string, log *slog.Logger) *standing {
	s := &standing{node: node, service: service, ended: map[string]bool{}}
	s.fold = bus.NewFold(b, &s.mu, bus.FoldConfig{Log: log})
	return s
}

// follow folds INSTANCES from a sequence on until ctx ends. Only a gap in the log is an error.
func (s *standing) follow(ctx context.Context, from uint64) error {
	return s.fold.Follow(ctx, bus.Source{Stream: events.StreamInstances, From: from, Evolve: s.evolve})
}

// evolve runs under the lock.
func (s *standing) evolve(_ uint64, fact events.Fact) {
	switch f := fact.(type) {
	case *events.InstanceAdded:
		if f.Node == s.node && f.Service == s.service {
			if s.alive != "" && s.alive != f.Incarnation {
				s.ended[s.alive] = true
			}
			s.alive = f.Incarnation
		}
	case *events.InstanceRemoved:
		if f.Node == s.node && f.Service == s.service {
			s.ended[f.Incarnation] = true
			if s.alive == f.Incarnation {
				s.alive = ""
			}
		}
	}
}

// gone reports whether the log says that an incarnation lives no more; changed is closed
// when that may have changed.
func (s *standing) gone(incarnation string) (gone bool, changed <-chan struct{}) {
	changed = s.fold.Changed(events.StreamInstances)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ended[incarnation], changed
}

// awaitVacant returns when nobody lives by the name but former, by all that the log has at
// the call, or with ctx's error.
func (s *standing) awaitVacant(ctx context.Context, former string) error {
	for s.fold.CatchUp(ctx, events.StreamInstances) != nil {
		if !wait.Sleep(ctx, pauseTime) {
			return ctx.Err()
		}
	}
	return s.fold.Await(ctx, events.StreamInstances, func() bool { return s.alive == "" || s.alive == former })
}

// pauseTime is between tries to read INSTANCES.
const pauseTime = 250 * time.Millisecond
