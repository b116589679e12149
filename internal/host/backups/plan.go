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

// plans returns the plans of a copy, sorted by name. Of two with one name, that of the journal applies, unless the node
// lacks its repository, as it may after a promotion.
func (o *opening) plans() []Plan {
	byName := map[string]Plan{}
	for name, s := range o.SiteSchedules() {
		p := Plan{Name: name, Settings: s.Settings, BackupOnly: true, Since: s.At}
		if !s.OfDirectory {
			p.Tree = api.TreeName(events.DirectoryName{Pool: s.Pool, Path: s.Path})
		}
		byName[name] = p
	}
	for _, s := range o.Store.Schedules().Schedules {
		_, taken := byName[s.Name]
		if repo := s.Settings.Backup.Repo; o.Primary != nil && repo != "" && (!taken || o.repositories[repo] != nil) {
			byName[s.Name] = Plan{Name: s.Name, Settings: s.Settings}
		}
	}
	return slices.SortedFunc(maps.Values(byName), func(a, b Plan) int { return cmp.Compare(a.Name, b.Name) })
}

func (o *opening) plan(name string) (Plan, bool) {
	for _, p := range o.plans() {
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

// expired returns the IDs of the backups of a series that a schedule does not keep. An image that the newest lacks, such as
// a quarantined one, is counted by itself, and so keeps the backups that it has.
func expired(series []backup.Backup, s events.ScheduleSettings) (ids []string, err error) {
	calendar, err := schedule.NewCalendar(s)
	if err != nil || len(series) == 0 {
		return nil, err
	}
	due := func(b backup.Backup) time.Time { return b.Scheduled.Due.Time() }
	expiredOf := func(some []backup.Backup) (ids []string) {
		for _, b := range schedule.Expired(some, due, s.Backup.KeepCounts, calendar.Zone()) {
			ids = append(ids, b.ID)
		}
		return ids
	}
	ids = expiredOf(series)
	for _, name := range series[len(series)-1].Omitted {
		with := slices.DeleteFunc(slices.Clone(series), func(b backup.Backup) bool {
			return !slices.ContainsFunc(b.Images, func(i backup.Image) bool { return slices.Contains(i.Names, name) })
		})
		surplus := expiredOf(with)
		for _, b := range with {
			ids = slices.DeleteFunc(ids, func(id string) bool { return id == b.ID && !slices.Contains(surplus, id) })
		}
	}
	return ids, nil
}
