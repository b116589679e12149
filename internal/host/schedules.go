package host

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// DescribeSchedule describes a schedule of the copy as far as every copy knows it.
func (c *Copy) DescribeSchedule(s store.Schedule) api.Schedule {
	out := api.Schedule{Name: s.Name, Directory: c.Dir.Name.String(), Tree: s.Tree, ScheduleSettings: s.Settings}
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

// scheduleMetrics are the metrics of [api.Schedule].
type scheduleMetrics struct{ taken, age, snapshots *prometheus.Desc }

func newScheduleMetrics(role events.Role) scheduleMetrics {
	return scheduleMetrics{
		taken:     Desc("tidemark_schedule_last_snapshot_timestamp_seconds", "When the newest snapshot of a schedule was taken; 0: it has none.", role, "schedule"),
		age:       Desc("tidemark_schedule_last_snapshot_age_seconds", "Age of the newest snapshot of a schedule; absent while it has none.", role, "schedule"),
		snapshots: Desc("tidemark_schedule_snapshots", "Snapshots of the directory that a schedule has taken, and that still exist.", role, "schedule"),
	}
}

func (m scheduleMetrics) describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{m.taken, m.age, m.snapshots} {
		ch <- d
	}
}

func (m scheduleMetrics) collect(all []api.Schedule, gauge func(*prometheus.Desc, float64, ...string)) {
	for _, s := range all {
		gauge(m.taken, float64(s.LastTaken)/float64(time.Second), s.Name)
		gauge(m.snapshots, float64(s.Snapshots), s.Name)
		if s.Snapshots > 0 {
			gauge(m.age, s.AgeSeconds, s.Name)
		}
	}
}
