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
	next  uint64 // the sequence after the last fact folded
}

func newRegistration(b *bus.Bus, node, service string, log *slog.Logger) *registration {
	r := &registration{node: node, service: service, ended: map[string]bool{}}
	r.fold = bus.NewFold(b, &r.mu, bus.FoldConfig{Log: log})
	return r
}

// follow folds INSTANCES from a sequence on until ctx ends. Only a gap in the log is an error.
func (r *registration) follow(ctx context.Context, from uint64) error {
	r.fold.Update(func() { r.next = from })
	return r.fold.Follow(ctx, bus.Source{Stream: events.StreamInstances, From: from, Evolve: r.evolve})
}

// evolve folds one fact of INSTANCES. It runs under the lock.
func (r *registration) evolve(seq uint64, fact events.Fact) {
	if snapshot, ok := fact.(*events.StreamSnapshot); ok {
		r.restore(snapshot)
	} else {
		r.apply(fact)
	}
	r.next = seq + 1
}

// restore applies a snapshot of the stream INSTANCES, which records when services register and end. It applies only the
// facts that this reader has not seen yet, because they were purged before it got to them. If the snapshot does not
// mention this service at all, the service's last registration counts as ended.
func (r *registration) restore(snapshot *events.StreamSnapshot) {
	known := false
	for seq, fact := range events.Expand(0, snapshot) {
		if f, ok := fact.(*events.InstanceAdded); ok && f.Node == r.node && f.Service == r.service {
			known = true
		}
		if seq >= r.next {
			r.apply(fact)
		}
	}
	if !known && r.alive != "" { // the node was removed from the site long ago
		r.ended[r.alive] = true
		r.alive = ""
	}
}

// apply updates which incarnation (registration) of this service is alive and which have ended. A new incarnation ends
// the previous one. Facts about other services are ignored.
func (r *registration) apply(fact events.Fact) {
	switch f := fact.(type) {
	case *events.InstanceAdded:
		if f.Node == r.node && f.Service == r.service {
			if r.alive != "" && r.alive != f.Incarnation {
				r.ended[r.alive] = true
			}
			r.alive = f.Incarnation
		}
	case *events.InstanceRemoved:
		if f.Node == r.node && f.Service == r.service {
			r.ended[f.Incarnation] = true
			if r.alive == f.Incarnation {
				r.alive = ""
			}
		}
	}
}

// gone reports whether the log shows that an incarnation has ended. changed is closed when that may have changed.
func (r *registration) gone(incarnation string) (gone bool, changed <-chan struct{}) {
	changed = r.fold.Changed(events.StreamInstances)
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.ended[incarnation], changed
}

// awaitVacant waits until the stream INSTANCES shows no other process running as this service of this node, or returns
// ctx's error. former is the ID of this process's own last registration, which does not count.
func (r *registration) awaitVacant(ctx context.Context, former string) error {
	for r.fold.CatchUp(ctx, events.StreamInstances) != nil {
		if !wait.Sleep(ctx, retryDelay) {
			return ctx.Err()
		}
	}
	return r.fold.Await(ctx, events.StreamInstances, func() bool { return r.alive == "" || r.alive == former })
}

// retryDelay is the pause between attempts to read INSTANCES, or to announce the service.
const retryDelay = 250 * time.Millisecond

// rival returns the incarnation (the ID of a registration) of another process that is registered as this service of
// this node, or "". The parameter is this process's own incarnation.
func (r *registration) rival(incarnation string) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.alive == incarnation {
		return ""
	}
	return r.alive
}
