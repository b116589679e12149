package guest

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/proto/api"
)

// HistoryDefault is long enough for a drill to find a moment, and costs little space.
const HistoryDefault = time.Hour

// WeekSetting is true in [SettingsFile] at a host that gives its new guests the schedule [api.GuestWeek].
const WeekSetting = "TIDEMARK_GUEST_WEEK"

// KeepPast gives a guest's directory a history of that length, unless it has one or the length is zero. A new guest also gets the
// schedule [api.GuestWeek], if its host is set up for that.
func (s Site) KeepPast(ctx context.Context, host Host, name events.DirectoryName, history time.Duration, isNew bool) error {
	past, err := api.PastInfo.Call(ctx, s.Host(name), api.Nothing{})
	if err == nil && past.KeepSeconds == 0 && history > 0 {
		err = api.PastSet.Do(ctx, s.Host(name), api.PastSetRequest{Keep: &history})
	}
	if err != nil || !isNew {
		return err
	}

	settings, err := host.Conn.Files().Read(ctx, SettingsFile, smallFileBytesMax)
	if err != nil || setting(string(settings), WeekSetting) != "true" {
		return vfs.IgnoreMissing(err)
	}
	week := api.ScheduleCreateRequest{Name: api.GuestWeek, Settings: api.GuestWeekSettings()}
	return fault.Ignore(fault.Exists, api.ScheduleCreate.Do(ctx, s.Host(name), week))
}

// endWeek ends the schedule of a guest that has left its directory. The snapshots stay.
func (d directory) endWeek(ctx context.Context) {
	_ = api.ScheduleRemove.Do(ctx, d, api.ScheduleRequest{Name: api.GuestWeek}) // most have none, and one that stays does no harm
}
