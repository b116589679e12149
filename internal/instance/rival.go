package instance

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
		detail := fmt.Sprintf("two processes run as node %s: the newer one has its directories, and this one waits until that is gone. "+
			"Stop one of them, or start it with another --node and an empty data folder", a.node.Name)
		log.Error("another process has this node's name", "its_incarnation", rival, "detail", detail)
		a.noteRival(ctx, log, detail)
	}
	return a.standing.awaitVacant(ctx, a.node.Incarnation)
}

// noteTime bounds how long a turn is tried to be noted: nothing depends on it.
const noteTime = 5 * time.Second

func (a *agent) noteRival(ctx context.Context, log *slog.Logger, detail string) {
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
