package dockerplugin

import (
	"context"
	"time"

	"tidemark/internal/base/wait"
)

// finishRemovals frees the space of volumes whose removal an earlier run of the plugin has not finished, because Docker
// sends no second Remove for them. It tries until it succeeds or ctx ends.
func (p *Plugin) finishRemovals(ctx context.Context) {
	backoff := wait.Backoff{First: sweepInterval, Max: time.Hour}
	for {
		site, err := p.cfg.Connect()
		if err == nil {
			attempt, cancel := context.WithTimeout(ctx, longTimeout)
			err = site.FinishDeletions(attempt, p.cfg.Pool)
			cancel()
		}
		if err == nil || ctx.Err() != nil {
			return
		}
		p.cfg.Log.Warn("removed volumes may still take space", "error", err)
		if !wait.Sleep(ctx, backoff.Next()) {
			return
		}
	}
}
