package agent

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"tidemark/events"
)

// awaitAlone returns when no other process runs under this node's name, or with ctx's error. It reports such a process:
// most likely the node's data folder was copied, and both copies run.
func (a *agent) awaitAlone(ctx context.Context, log *slog.Logger) error {
	if rival := a.registration.rival(a.node.Incarnation); rival != "" {
		a.reportRival(ctx, log, rival, "the newer one")
	}
	return a.registration.awaitVacant(ctx, a.node.Incarnation)
}

// eventTimeout bounds the attempt to publish a lifecycle event, on which nothing depends.
const eventTimeout = 5 * time.Second

// reportRival logs and publishes that another process has this node's name. winner describes which process keeps it.
func (a *agent) reportRival(ctx context.Context, log *slog.Logger, rival, winner string) {
	detail := fmt.Sprintf("two processes run as node %s: %s has its directories, and this one waits until that is gone. "+
		"Stop one of them, or start it with another --node and an empty data folder", a.node.Name, winner)
	log.Error("another process has this node's name", "its_incarnation", rival, "detail", detail)
	ctx, cancel := context.WithTimeout(ctx, eventTimeout)
	defer cancel()
	event := &events.LifecycleNoted{Node: a.node.Name, What: events.InstanceDuplicated, With: a.service, Detail: detail, At: events.InstantOf(time.Now())}
	if _, err := a.bus.Publish(ctx, events.StreamLifecycle, event); err != nil {
		log.Warn("listeners were not told", "error", err)
	}
}

// rival returns the incarnation that the log shows as alive, unless it is the given one.
func (s *registration) rival(incarnation string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.alive == incarnation {
		return ""
	}
	return s.alive
}
