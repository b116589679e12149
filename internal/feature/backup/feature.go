package backup

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
)

// AddTo makes a service watch the repositories, and serve the requests about them. It must be called before the service
// runs.
func (all *Repositories) AddTo(s *host.Service) {
	if all == nil {
		return
	}
	emit := func(with string, what events.Lifecycle, detail string) {
		s.Events.Emit(events.LifecycleNoted{What: what, With: with, Detail: detail, Node: s.Node.Name, At: events.InstantOf(time.Now())})
	}

	first := all.sorted() // these repositories are served before the service is ready, and later ones by serveLater
	for _, r := range first {
		s.Handlers = append(s.Handlers, r.handlers(emit)...)
	}
	s.Handlers = append(s.Handlers, api.RepoReload.Handle(func(context.Context, api.Nothing) (api.ReposLoaded, error) {
		loaded := all.Reload()
		loaded.Node = s.Node.Name
		loaded.Folder = filepath.Join(s.Node.Data, hints.RepositoriesFolder)
		return loaded, nil
	}))

	s.Tasks = append(s.Tasks, func(ctx context.Context) {
		var running sync.WaitGroup
		unfollow := all.follow(func(r *Repository) {
			running.Go(func() { r.watch(ctx) })
			if !slices.Contains(first, r) {
				serveLater(ctx, s, &running, r.handlers(emit))
			}
		})
		<-ctx.Done()
		unfollow()
		running.Wait()
	})
	s.Reports = append(s.Reports, all.Report)
}

// serveLater adds handlers to a running service, and serves them until ctx ends. If they cannot be registered, as when
// NATS is unreachable, it retries every second in the background.
func serveLater(ctx context.Context, s *host.Service, running *sync.WaitGroup, handlers []rpc.Handler) {
	stop, err := rpc.Serve(ctx, s.Bus.Conn(), s.Log, handlers...)
	running.Go(func() {
		for err != nil && wait.Sleep(ctx, time.Second) {
			stop, err = rpc.Serve(ctx, s.Bus.Conn(), s.Log, handlers...)
		}
		if err == nil {
			<-ctx.Done()
			stop()
		}
	})
}

// NewRunner returns the runner of a directory in which the node has the owner's seat.
func (all *Repositories) NewRunner(d *host.Directory) *Runner {
	s := d.Service
	return NewRunner(Config{
		Directory: d.Name, Site: s.Node.Site.Name, Node: s.Node.Name, Writer: s.Node.Site.UUID + "/" + string(d.ID),
		SiteUUID: s.Node.Site.UUID, Wakeup: d.Wakeup, Disks: s.Disks,
		Repositories: all, FS: s.FS, Folder: d.Folder(), Log: d.Log, Emit: d.EmitAbout, Load: s.Load,
	})
}

// Feature returns the host feature that runs backups and restores on the owner's copy. One of primary and replica is
// nil. site returns, by name, the site's schedules that only back up the directory.
func (r *Runner) Feature(
	c *host.Copy, primary *Primary, replica *Replica, site func() map[string]events.TreeScheduleSet,
) host.Feature {
	handlers := []rpc.Handler{
		api.BackupCreate.Handle(c.Dir.ID, r.Create),
		api.BackupRestore.Handle(c.Dir.ID, r.Restore),
		api.BackupResume.Handle(c.Dir.ID, r.Resume),
	}
	if primary == nil {
		handlers = append(handlers, r.replicaHandlers(c.Dir)...)
	}
	start := func(ctx context.Context) func() {
		return r.Attach(ctx, Copy{
			Store: c.Store, Repairs: c.Repairs, Journal: c.Holds, Ages: c.Ages, Primary: primary, Replica: replica, SiteSchedules: site,
		})
	}
	return host.Feature{Stage: host.Recovered, Handlers: handlers, Describe: r.addStatus, Start: start}
}

// addStatus adds the open jobs, the last backups, and the schedules that only back up.
func (r *Runner) addStatus(s *api.Status) {
	s.Jobs = append(s.Jobs, r.Jobs.Open()...)
	for i, one := range s.Schedules {
		s.Schedules[i].LastBackup = r.LastOf(one.Name)
	}
	backupOnly, last := r.Describe()
	s.Schedules = append(backupOnly, s.Schedules...)
	s.Backups = last
}

// replicaHandlers returns a replica's handlers of [api.ScheduleCreate] and [api.ScheduleRun]. A replica cannot take
// snapshots, so the handlers serve only schedules that back up existing snapshots. Policy stores such schedules, so the
// replica answers only the dry run of their creation.
func (r *Runner) replicaHandlers(d *host.Directory) []rpc.Handler {
	return []rpc.Handler{
		api.ScheduleCreate.Handle(d.ID, func(ctx context.Context, request api.ScheduleCreateRequest) (api.ScheduleResult, error) {
			if !request.DryRun || request.Settings.Backup.Repo == "" {
				return api.ScheduleResult{}, fmt.Errorf("%w (a schedule here can only make backups, with --backup)", host.NotPrimaryError(d.Name))
			}
			return r.PreviewBackupOnly(ctx, request)
		}),
		api.ScheduleRun.Handle(d.ID, func(ctx context.Context, request api.ScheduleRequest) (api.ScheduleResult, error) {
			if !r.HasBackupOnly(request.Name) {
				return api.ScheduleResult{}, host.NotPrimaryError(d.Name)
			}
			return r.RunBackupOnly(ctx, request)
		}),
	}
}

// Gauges returns the metrics of [api.LastBackup].
func Gauges(role events.Role) host.Gauges {
	taken := host.Desc("tidemark_last_backup_timestamp_seconds",
		"When the snapshot of the last good backup was taken; 0: none is known.", role, "repo", "schedule")
	age := host.Desc("tidemark_last_backup_age_seconds",
		"Age of the snapshot of the last good backup; absent while none is known.", role, "repo", "schedule")
	moment := host.Desc("tidemark_continuous_backup_age_seconds",
		"Age of the newest moment that can be restored; 0: nothing has changed since; absent while none is known.", role, "repo", "schedule")

	return host.Gauges{Descs: []*prometheus.Desc{taken, age, moment}, Collect: func(s *api.Status, gauge host.SetGauge) {
		for _, b := range s.Backups {
			gauge(taken, float64(b.Time)/float64(time.Second), b.Repo, b.Schedule)
			if c := b.Continuous; c != nil && c.ID != "" && !c.AgeUnknown {
				gauge(moment, c.AgeSeconds, b.Repo, b.Schedule)
			}
			if b.ID != "" && !b.AgeUnknown {
				gauge(age, b.AgeSeconds, b.Repo, b.Schedule)
			}
		}
	}}
}
