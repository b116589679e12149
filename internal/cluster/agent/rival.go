package agent

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"tidemark/events"
)

// awaitAlone returns when no other process lives by this node's name, or with ctx's error. Where
// one does, people are told: most likely the node's data folder was copied, and both copies run.
func (a *agent) awaitAlone(ctx context.Context, log *slog.Logger) error {
	if rival := a.standing.rival(a.node.Incarnation); rival != "" {
		a.tellRival(ctx, log, rival, "the newer one")
	}
	return a.standing.awaitVacant(ctx, a.node.Incarnation)
}

// noteTime bounds how long a turn is tried to be noted: nothing depends on it.
const noteTime = 5 * time.Second

// tellRival tells people of another process by this node's name. winner says which one that is.
func (a *agent) tellRival(ctx context.Context, log *slog.Logger, rival, winner string) {
	detail := fmt.Sprintf("two processes run as node %s: %s has its directories, and this one waits until that is gone. "+
		"Stop one of them, or start it with another --node and an empty data folder", a.node.Name, winner)
	log.Error("another process has this node's name", "its_incarnation", rival, "detail", detail)
	ctx, cancel := context.WithTimeout(ctx, noteTime)
	defer cancel()
	turn := &events.LifecycleNoted{Node: a.node.Name, What: events.InstanceDuplicated, With: a.service, Detail: detail, At: events.InstantOf(time.Now())}
	if _, err := a.bus.Publish(ctx, events.StreamLifecycle, turn); err != nil {
		log.Warn("listeners were not told", "error", err)
	}
}

// rival returns the incarnation that lives by the log, if it is not the one named.
func (s *standing) rival(incarnation string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.alive == incarnation {
		return ""
	}
	return s.alive
}
