package backup

import (
	"time"

	"tidemark/events"
	"tidemark/internal/base/schedule"
	"tidemark/internal/proto/hints"
)

// runAt is a run of a schedule that takes no snapshots, and so depends on those that it finds.
type runAt struct {
	due   time.Time
	delay time.Duration // of the replica
	// unfedSince is when the schedule was made, if no run has counted yet and no schedule takes snapshots for it.
	unfedSince events.Instant
}

// oldest returns the time of the oldest data that count as the run: that of the previous run. A manual run stands for the
// latest time of the calendar. The first run has no previous one, so a snapshot from before its schedule counts only if
// newer ones are to be expected.
func (r runAt) oldest(calendar schedule.Calendar) events.Instant {
	return max(events.InstantOf(calendar.Previous(r.due)), r.unfedSince) - events.Instant(r.delay)
}

// starvation says that a run of a plan has found only outdated data. It lasts until a backup follows the one with the ID
// after, so the wait for the next run's snapshot does not interrupt the warning.
type starvation struct {
	plan  Plan
	after string
}

// checkOutdated reports whether the snapshot or backup m is too old for the run of p that was due at due, and records
// that for the status. last is the schedule's last backup.
func (s *series) checkOutdated(p Plan, due events.Instant, m moment, last good) bool {
	run := runAt{due: due.Time()}
	if s.opened.Replica != nil {
		run.delay = s.opened.Replica.Delay()
	}
	noneHasCounted := last.ID == "" || last.outdated()
	if noneHasCounted && !s.opened.takesSnapshots() {
		run.unfedSince = p.Since
	}
	if s.calendarOf != p.Settings || m.Time >= run.oldest(s.calendar) { // without a calendar, the attempt fails anyway
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.starved = starvation{plan: p, after: last.ID}
	return true
}

// storedFor reports whether m is an outdated backup of the run that was due at due, or of a manual run since. A time in
// the future comes from a wrong clock, and must hold up no backup.
func (m moment) storedFor(due events.Instant, now time.Time) bool {
	return due <= m.OutdatedFor && m.OutdatedFor <= events.InstantOf(now)
}

func (c Copy) takesSnapshots() bool { return len(c.Store.Schedules().Schedules) > 0 }

// outdatedError explains that the schedule p has no snapshot that is recent enough to count as a run.
func (s *series) outdatedError(p Plan) error {
	const what = "its last run has found no recent snapshot of the whole directory"
	if s.opened.takesSnapshots() {
		return hints.Errorf("%s: the replica lags or is paused, or the primary takes snapshots less often than this schedule runs", what)
	}
	var primary hints.Place
	if s.opened.Replica != nil {
		primary = s.opened.Replica.Primary()
	}
	// The name differs from that of p, which a schedule of the primary would hide after a promotion.
	words := []string{"schedule", "create", hints.Directory(primary.NameOf(s.cfg.Directory)), "for-" + p.Name, "--keep-last", "2"}
	if p.Settings.Cron == "" {
		words = append(words, "--every", (time.Duration(p.Settings.EverySeconds) * time.Second).String())
	} else {
		words = append(words, "--cron", p.Settings.Cron)
	}
	if p.Settings.TimeZone != "" {
		words = append(words, "--time-zone", p.Settings.TimeZone)
	}
	return hints.Errorf("%s, and no schedule takes one: `%s` at its primary begins that", what, primary.Step(words...))
}
