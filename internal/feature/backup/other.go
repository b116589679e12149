package backup

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/proto/api"
)

// Start starts a job that uses no repository, and returns it at once. It is recorded, paced and controlled like a
// restore, and ends with the opening of the copy too, but it runs beside any other job. A cancel ends the first
// context of do, and not the second.
func (r *Runner) Start(described api.Job, do func(ctx, open context.Context, m repo.Meter) error) (api.Job, error) {
	m := &meter{bandwidth: described.Bandwidth}
	j := &job{Job: described, meter: m, ended: make(chan struct{})}
	j.State, j.Created = events.JobIsRunning, events.InstantOf(time.Now())
	started := j.describe()
	return started, r.launch(j, func(ctx context.Context, o *opening, _ *job) error { return do(ctx, o.ctx, m) })
}
