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

// plans returns the schedules that back up this copy, sorted by name. They come from the site's settings and, at a
// primary, from the directory's journal. If both have a schedule of the same name, the journal's schedule applies,
// unless this node lacks its repository, as may happen after a promotion.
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
	// OutdatedFor is as in [repo.Scheduled].
	OutdatedFor events.Instant `json:"outdated_for,omitempty"`
}

func (m moment) outdated() bool { return m.OutdatedFor != 0 }

// newerThan reports whether the snapshot m is newer than the snapshot old. Within one tag, the position decides. Across
// tags, either a higher position or a later time suffices, because neither is reliable: a new primary may have a lower
// tag than a primary that was lost, and a clock may be wrong.
func (m moment) newerThan(old moment) bool {
	return m.Position > old.Position || (m.Position.Tag() != old.Position.Tag() && m.Time > old.Time)
}

// newest returns the newest snapshot that the schedule p can back up, and its position and times. A schedule that takes
// snapshots backs up only its own. A backup-only schedule backs up the newest snapshot of the whole directory. Both
// results are zero if there is no such snapshot.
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

// awaitsSnapshot reports whether a backup that was due at the time due should still wait for a snapshot. It waits if
// one of the primary's schedules should have taken a snapshot by then, and that snapshot has not arrived. Without the
// wait, a backup schedule with the same times as the primary's would always back up the snapshot of the previous
// period. The wait ends well before next, the time of the following backup.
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

// firstSnapshotDeadline returns how long a schedule that takes no snapshots itself waits for the first snapshot of a
// directory. since is when the directory got its images. The deadline is the earliest time by which one of the
// primary's schedules should have delivered a snapshot. If the primary has no schedule, it is the next time in own, the
// waiting schedule's calendar. The wait is needed because a schedule for a tree of directories can be due for times
// before a new directory existed.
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

// ofOtherClaim reports whether a backup was made under another claim than the one that this copy knows for the backup's
// tag. Its position then only seems to be in this copy's history. A tag's number is used twice if a site is restored
// from an archive, or if two sites claim it without contact.
func ofOtherClaim(b repo.Backup, tags []events.TagClaimed) bool {
	claim := claimOf(tags, b.Position)
	if b.Scheduled.Claim == 0 { // of release 0.3.0, so only the clock can tell
		return b.Time < claim.Time
	}
	return claim.Chain != 0 && claim.Chain != b.Scheduled.Claim
}
