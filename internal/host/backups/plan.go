package backups

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/schedule"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/backup"
)

// A Plan is a schedule that makes backups.
type Plan struct {
	Name     string
	Settings events.ScheduleSettings
	// BackupOnly is set for a schedule of the site that takes no snapshots. At its times it backs up the newest snapshot of
	// the whole directory. Any other backs up its own newest snapshot, as soon as that exists.
	BackupOnly bool
	// Tree and Since are set only with BackupOnly. They are as in [events.ScheduleSet].
	Tree  string
	Since events.Instant
}

func (p Plan) repo() string { return p.Settings.Backup.Repo }

// plans returns the plans of a copy, sorted by name. Of two with one name, that of the journal applies.
func (c Copy) plans() []Plan {
	byName := map[string]Plan{}
	for name, s := range c.SiteSchedules() {
		p := Plan{Name: name, Settings: s.Settings, BackupOnly: true, Since: s.At}
		if !s.OfDirectory {
			p.Tree = api.TreeName(events.DirectoryName{Pool: s.Pool, Path: s.Path})
		}
		byName[name] = p
	}
	for _, s := range c.Store.Schedules().Schedules {
		if c.Primary != nil && s.Settings.Backup.Repo != "" {
			byName[s.Name] = Plan{Name: s.Name, Settings: s.Settings}
		}
	}
	return slices.SortedFunc(maps.Values(byName), func(a, b Plan) int { return cmp.Compare(a.Name, b.Name) })
}

func (c Copy) plan(name string) (Plan, bool) {
	for _, p := range c.plans() {
		if p.Name == name {
			return p, true
		}
	}
	return Plan{}, false
}

// moment is a snapshot of the whole directory, or a backup of one. The zero value is none.
type moment struct {
	Position events.Position `json:"position"`
	Time     events.Instant  `json:"time"` // when the snapshot was taken
	Due      events.Instant  `json:"due,omitempty"`
}

// newerThan reports whether a snapshot is newer than that of a backup. A new primary may have a lower tag than one that
// was lost, and a clock may be wrong, so across tags it is enough if either says so.
func (m moment) newerThan(old moment) bool {
	return m.Position > old.Position || m.Position.Tag() != old.Position.Tag() && m.Time > old.Time
}

// newest returns the newest snapshot that a plan can back up. It is zero if there is none.
func (c Copy) newest(p Plan) (m moment, s store.SnapshotInfo) {
	if p.BackupOnly {
		s, _ = findSnapshot(c.Store, "")
		return moment{Position: s.Position, Time: s.Created}, s
	}
	for _, taken := range slices.Backward(c.Store.Schedules().Snapshots) {
		if taken.Schedule != p.Name {
			continue
		}
		for s := range groupSnapshots(c.Store) {
			if slices.Contains(taken.IDs, s.ID) {
				return moment{s.Position, s.Created, taken.Due}, s
			}
		}
	}
	return moment{}, s
}

// expired returns the IDs of the backups of a series that a schedule does not keep.
func expired(series []backup.Backup, s events.ScheduleSettings) (ids []string, err error) {
	calendar, err := schedule.NewCalendar(s)
	if err != nil {
		return nil, err
	}
	due := func(b backup.Backup) time.Time { return b.Scheduled.Due.Time() }
	for _, b := range schedule.Expired(series, due, s.Backup.KeepCounts, calendar.Zone()) {
		ids = append(ids, b.ID)
	}
	return ids, nil
}
