package backup

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/schedule"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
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

// plans returns the plans of a copy, sorted by name. If the site and the primary's journal have a schedule of the same
// name, the journal's applies, unless the node lacks its repository, as it may after a promotion.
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
		repo := s.Settings.Backup.Repo
		if o.Primary == nil || repo == "" {
			continue
		}
		_, siteHasName := byName[s.Name]
		if !siteHasName || o.repositories.get(repo) != nil {
			byName[s.Name] = Plan{Name: s.Name, Settings: s.Settings}
		}
	}
	return slices.SortedFunc(maps.Values(byName), func(a, b Plan) int { return cmp.Compare(a.Name, b.Name) })
}

func (o *opening) plan(name string) (Plan, bool) {
	return lists.Find(o.plans(), func(p Plan) bool { return p.Name == name })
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
	return m.Position > old.Position || (m.Position.Tag() != old.Position.Tag() && m.Time > old.Time)
}

// newest returns the newest snapshot that a plan can back up. It is zero if there is none.
func (c Copy) newest(p Plan) (moment, store.SnapshotInfo) {
	if p.BackupOnly {
		s, _ := findSnapshot(c.Store, "")
		return moment{Position: s.Position, Time: s.Created}, s
	}
	for _, taken := range slices.Backward(c.Store.Schedules().Snapshots) {
		if taken.Schedule != p.Name {
			continue
		}
		for s := range groupSnapshots(c.Store) {
			if slices.Contains(taken.IDs, s.ID) {
				return moment{Position: s.Position, Time: s.Created, Due: taken.Due}, s
			}
		}
	}
	return moment{}, store.SnapshotInfo{}
}

// awaitsSnapshot reports whether a plan that only backs up should still wait at its time due: one of the primary's
// schedules was to take a snapshot by then, which has not arrived. Without the wait, a plan with the same times would
// always find the snapshot of the period before. The wait ends well before the plan's next time.
func awaitsSnapshot(primary []store.Schedule, due, next, now time.Time) bool {
	longestWait := min(next.Sub(due)/2, arrivalTimeout)
	if now.Sub(due) >= longestWait {
		return false
	}
	return slices.ContainsFunc(primary, func(s store.Schedule) bool {
		calendar, err := schedule.NewCalendar(s.Settings)
		return err == nil && !calendar.Next(s.Done.Time()).After(due)
	})
}

// firstSnapshotDeadline returns the time by which a plan that only backs up should have a first snapshot of images that
// arrived at since. That is when the earliest of the primary's schedules should have delivered one, or else the plan's own
// next time. A tree's plan is older than a new directory, which needs no backup for the times before it existed.
func firstSnapshotDeadline(primary []store.Schedule, own schedule.Calendar, since time.Time) time.Time {
	var arrivals []time.Time
	for _, s := range primary {
		if calendar, err := schedule.NewCalendar(s.Settings); err == nil {
			first := calendar.Next(since)
			period := calendar.Next(first).Sub(first)
			arrivals = append(arrivals, first.Add(min(period, arrivalTimeout)))
		}
	}
	if len(arrivals) == 0 {
		return own.Next(since)
	}
	return slices.MinFunc(arrivals, time.Time.Compare)
}

// claimOf returns the mark of the claim under which a position was written, or zero if tags lack it.
func claimOf(tags []events.TagClaimed, at events.Position) events.Mark {
	claim, _ := lists.Find(tags, func(t events.TagClaimed) bool { return t.Tag == at.Tag() })
	return claim.Mark
}

// ofOtherClaim reports whether a backup's position only looks like one of this history. A tag's number is used twice if a
// site is restored from an archive, or if two sites claim it without contact.
func ofOtherClaim(b repo.Backup, tags []events.TagClaimed) bool {
	claim := claimOf(tags, b.Position)
	if b.Scheduled.Claim == 0 { // of release 0.3.0, so only the clock can tell
		return b.Time < claim.Time
	}
	return claim.Chain != 0 && claim.Chain != b.Scheduled.Claim
}
