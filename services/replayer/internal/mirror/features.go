package mirror

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/feature/backup"
	"tidemark/internal/feature/history"
	"tidemark/internal/feature/scrub"
	"tidemark/internal/host"
	"tidemark/internal/job"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/services/replayer/internal/follow"
)

// features lists the background tasks and request handlers that run on a replica's open copy, such as verification,
// trash, history, scrubs and backups. [Follower.serve] starts each feature when the copy has reached the feature's
// stage.
func (f *Follower) features(own *follow.Copy) host.Features {
	images := own.Catalog()
	images.ReadOnly = true
	verify := api.MirrorVerify.HandleLong(f.Dir.ID,
		func(ctx context.Context, r api.VerifyRequest, progress func(rpc.Progress)) (api.Verified, error) {
			return f.Verifier.Verify(ctx, own, r, progress)
		})
	schedules := func() map[string]events.TreeScheduleSet {
		if f.Dir.Settings().HasEnded() {
			return nil
		}
		return f.Dir.Config.Schedules(f.Dir.Name)
	}
	replica := &backup.Replica{
		Lag:     func() api.Lag { return f.Status.Lag(time.Now()) },
		Delay:   func() time.Duration { return f.Dir.Settings().Delay },
		Primary: own.PrimaryPlace,
	}
	// The nil and false arguments below are those that only a primary sets.
	return host.Features{
		own.Ageing(host.Opened, schedules),
		{Handlers: []rpc.Handler{verify}},
		{Stage: host.Opened, Run: func(ctx context.Context) error { return f.RunTrash(ctx, own) }},
		own.History.Feature(host.Opened, images, nil),
		{Stage: host.Opened, Run: host.Task(func(ctx context.Context) { f.vaults.Follow(ctx, f.Dir, own, f.Status.Dating) })},
		f.Dir.Scrubs.Lead(own.Copy, false),
		f.Backups.Feature(own.Copy, nil, replica, schedules),
	}
}

// featureJobs returns the sources of the features' jobs.
func (f *Follower) featureJobs() []job.Source { return []job.Source{f.Dir.Scrubs, f.Backups.Jobs} }

// FeatureGauges returns the features' metrics.
func FeatureGauges() []host.Gauges {
	return []host.Gauges{history.Gauges(events.Slave), scrub.Gauges(events.Slave), backup.Gauges(events.Slave)}
}
