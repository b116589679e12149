package volume

import (
	"cmp"
	"context"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// configure applies the options of a new volume. It marks the unfinished image as shared, and sets the directory's
// number of masters, its history and its snapshot schedule, each only if the options ask for it.
func (c creation) configure(ctx context.Context, d directory) error {
	if c.Shared {
		req := api.ImageFeatureRequest{Image: c.draft, Feature: events.FeatureShared, Enabled: true}
		if err := api.ImageFeature.Do(ctx, d, req); err != nil {
			return err
		}
	}
	o, err := c.settingsFor(ctx, d)
	if err != nil {
		return err
	}
	if c.Masters != 0 {
		if err := api.ClusterSet.Do(ctx, policy(d.nc), api.ClusterSettings{DirectoryName: d.name, Masters: &o.Masters}); err != nil {
			return err
		}
	}
	if c.History != 0 {
		if err := api.PastSet.Do(ctx, d, api.PastSetRequest{Keep: &o.History}); err != nil {
			return err
		}
	}
	if c.Schedule == (events.ScheduleSettings{}) {
		return nil
	}
	return d.setSchedule(ctx, o.Schedule)
}

// setSchedule creates or replaces the snapshot schedule of the directory's volumes. It does not replace a schedule with
// equal settings, so that the time of the next snapshot stays as it is.
func (d directory) setSchedule(ctx context.Context, settings events.ScheduleSettings) error {
	status, err := d.status(ctx)
	if err != nil {
		return err
	}
	isEqual := func(s api.Schedule) bool { return isOwnSchedule(s) && s.ScheduleSettings == settings }
	if slices.ContainsFunc(status.Schedules, isEqual) {
		return nil
	}
	return api.ScheduleCreate.Do(ctx, d, api.ScheduleCreateRequest{
		Name: scheduleName, Settings: settings, Replace: true,
	})
}

// settingsFor returns the options with which a new volume configures its directory. The directory's present number of
// masters, history and snapshot schedule may protect another volume, or a removed volume that only the history still
// contains. In that case, the options are raised so that they weaken none of those settings.
func (c creation) settingsFor(ctx context.Context, d directory) (Options, error) {
	o := c.Options
	if o.Masters == 0 && o.History == 0 && o.Schedule == (events.ScheduleSettings{}) {
		return o, nil
	}
	owned, err := d.ownedBy(ctx, c.isDraft)
	if err != nil {
		return o, err
	}
	used, err := d.hasVolume(ctx, inState(c.target.Image, creating))
	if err != nil {
		return o, err
	}
	if owned && !used { // the directory's settings protect no other volume
		return o, nil
	}

	masters, err := d.countMasters(ctx)
	if err != nil {
		return o, err
	}
	history, err := api.PastInfo.Call(ctx, d, api.Nothing{})
	if err != nil {
		return o, err
	}
	o.Masters = max(o.Masters, masters.wanted)
	o.History = max(o.History, time.Duration(history.KeepSeconds*float64(time.Second)))
	status, err := d.status(ctx)
	if i := slices.IndexFunc(status.Schedules, isOwnSchedule); i >= 0 {
		o.Schedule = joinSchedules(status.Schedules[i].ScheduleSettings, o.Schedule)
	}
	return o, err
}

// joinSchedules merges the snapshot schedule that a directory has with the schedule that a new volume wants. The result
// takes snapshots at the shorter interval, and keeps whatever either schedule keeps. For settings that cannot be
// compared, such as cron lines and backup repositories, wanted decides.
func joinSchedules(has, wanted events.ScheduleSettings) events.ScheduleSettings {
	s := wanted
	if has.EverySeconds != 0 && wanted.EverySeconds != 0 {
		s.EverySeconds = min(has.EverySeconds, wanted.EverySeconds)
		s.TimeZone = cmp.Or(wanted.TimeZone, has.TimeZone)
	}
	s.KeepCounts = joinCounts(has.KeepCounts, wanted.KeepCounts)
	s.Freeze = has.Freeze || wanted.Freeze
	if has.Backup.Repo == "" {
		return s
	}
	s.Backup = has.Backup
	if wanted.Backup.Repo != "" {
		s.Backup.Repo = wanted.Backup.Repo
		s.Backup.KeepCounts = joinCounts(has.Backup.KeepCounts, wanted.Backup.KeepCounts)
	}
	return s
}

// joinCounts returns counts that keep whatever a or b keeps. Counts that are all zero keep everything.
func joinCounts(a, b events.KeepCounts) events.KeepCounts {
	var keepAll events.KeepCounts
	if a == keepAll || b == keepAll {
		return keepAll
	}
	return events.KeepCounts{
		Last: max(a.Last, b.Last), Hourly: max(a.Hourly, b.Hourly), Daily: max(a.Daily, b.Daily),
		Weekly: max(a.Weekly, b.Weekly), Monthly: max(a.Monthly, b.Monthly),
	}
}
