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

// registration is the state in INSTANCES of one service of a node, folded from a given sequence on.
type registration struct {
	node, service string
	fold          *bus.Fold

	mu    sync.Mutex // protects what follows
	alive string     // the incarnation that the log shows as alive; "" if there is none, or none yet
	ended map[string]bool
}

func newRegistration(b *bus.Bus, node, service string, log *slog.Logger) *registration {
	s := &registration{node: node, service: service, ended: map[string]bool{}}
	s.fold = bus.NewFold(b, &s.mu, bus.FoldConfig{Log: log})
	return s
}

// follow folds INSTANCES from a sequence on until ctx ends. Only a gap in the log is an error.
func (s *registration) follow(ctx context.Context, from uint64) error {
	return s.fold.Follow(ctx, bus.Source{Stream: events.StreamInstances, From: from, Evolve: s.evolve})
}

// evolve runs under the lock.
func (s *registration) evolve(_ uint64, fact events.Fact) {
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

// gone reports whether the log shows that an incarnation has ended. changed is closed when that may have changed.
func (s *registration) gone(incarnation string) (gone bool, changed <-chan struct{}) {
	changed = s.fold.Changed(events.StreamInstances)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ended[incarnation], changed
}

// awaitVacant catches up with the log, and returns when no incarnation but former is alive under the name, or with
// ctx's error.
func (s *registration) awaitVacant(ctx context.Context, former string) error {
	for s.fold.CatchUp(ctx, events.StreamInstances) != nil {
		if !wait.Sleep(ctx, retryDelay) {
			return ctx.Err()
		}
	}
	return s.fold.Await(ctx, events.StreamInstances, func() bool { return s.alive == "" || s.alive == former })
}

// retryDelay is the pause between attempts to read INSTANCES, or to announce the service.
const retryDelay = 250 * time.Millisecond

// rival returns the incarnation that the log shows as alive, unless it is the given one.
func (s *registration) rival(incarnation string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.alive == incarnation {
		return ""
	}
	return s.alive
}
