package host

import (
	"context"
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

// DescribeSchedule describes a schedule of the copy as far as every copy knows it.
func (c *Copy) DescribeSchedule(s store.Schedule) api.Schedule {
	out := api.Schedule{Name: s.Name, Directory: c.Dir.Name.String(), Tree: s.Tree, ScheduleSettings: s.Settings}
	out.LastBackup = c.Dir.Backups.LastOf(s.Name)
	for _, taken := range c.Store.Schedules().Snapshots {
		if taken.Schedule == s.Name {
			out.Snapshots++
			out.LastSnapshot, out.LastTaken = taken.Name, taken.Created
		}
	}
	if out.Snapshots > 0 {
		out.AgeSeconds = max(0, time.Since(out.LastTaken.Time()).Seconds())
	}
	return out
}

// ReplicaScheduleHandlers returns a replica's handlers of [api.ScheduleCreate] and [api.ScheduleRun]. They serve only the
// schedules that take no snapshots, and which policy stores.
func (d *Directory) ReplicaScheduleHandlers() []rpc.Handler {
	return []rpc.Handler{
		rpc.On(api.HostSubject(d.ID, api.ScheduleCreate), func(ctx context.Context, r api.ScheduleCreateRequest) (api.ScheduleResult, error) {
			if !r.DryRun || r.Settings.Backup.Repo == "" {
				return api.ScheduleResult{}, fmt.Errorf("%w (a schedule here can only make backups, with --backup)", notPrimaryError(d.Name))
			}
			return d.Backups.PreviewBackupOnly(ctx, r)
		}),
		rpc.On(api.HostSubject(d.ID, api.ScheduleRun), func(ctx context.Context, r api.ScheduleRequest) (api.ScheduleResult, error) {
			if !d.Backups.HasBackupOnly(r.Name) {
				return api.ScheduleResult{}, notPrimaryError(d.Name)
			}
			return d.Backups.RunBackupOnly(ctx, r)
		}),
	}
}

// scheduleMetrics are the metrics of [api.Schedule] and [api.LastBackup].
type scheduleMetrics struct{ taken, age, snapshots, backedUp, backupAge *prometheus.Desc }

func newScheduleMetrics(role events.Role) scheduleMetrics {
	return scheduleMetrics{
		taken:     Desc("tidemark_schedule_last_snapshot_timestamp_seconds", "When the newest snapshot of a schedule was taken; 0: it has none.", role, "schedule"),
		age:       Desc("tidemark_schedule_last_snapshot_age_seconds", "Age of the newest snapshot of a schedule; absent while it has none.", role, "schedule"),
		snapshots: Desc("tidemark_schedule_snapshots", "Snapshots of the directory that a schedule has taken, and that still exist.", role, "schedule"),
		backedUp:  Desc("tidemark_last_backup_timestamp_seconds", "When the snapshot of the last good backup was taken; 0: none is known.", role, "repo", "schedule"),
		backupAge: Desc("tidemark_last_backup_age_seconds", "Age of the snapshot of the last good backup; absent while none is known.", role, "repo", "schedule"),
	}
}

func (m scheduleMetrics) describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{m.taken, m.age, m.snapshots, m.backedUp, m.backupAge} {
		ch <- d
	}
}

func (m scheduleMetrics) collect(all []api.Schedule, backups []api.LastBackup, gauge func(*prometheus.Desc, float64, ...string)) {
	for _, b := range backups {
		gauge(m.backedUp, float64(b.Time)/float64(time.Second), b.Repo, b.Schedule)
		if b.ID != "" {
			gauge(m.backupAge, b.AgeSeconds, b.Repo, b.Schedule)
		}
	}
	for _, s := range all {
		if s.BackupOnly {
			continue
		}
		gauge(m.taken, float64(s.LastTaken)/float64(time.Second), s.Name)
		gauge(m.snapshots, float64(s.Snapshots), s.Name)
		if s.Snapshots > 0 {
			gauge(m.age, s.AgeSeconds, s.Name)
		}
	}
}
