package backup

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/schedule"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/job"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// listing is what a series has last read from its repository.
type listing struct {
	repo     string           // empty until it has read one
	since    time.Time        // when it first read that
	from     *repo.Repository // the handle that it was read through
	arrivals uint64           // of the [Repository], by then
	calendar schedule.Calendar
	backups  []good            // oldest first
	omitted  map[string]string // of the newest backup, as in [repo.Backup].OmittedWhy
	held     map[string]bool   // the UUIDs of the images that any backup has
}

// update returns the listing that follows l, given the backups of the series that were just read, oldest first.
func (l listing) update(repo string, calendar schedule.Calendar, all []repo.Backup, now time.Time) listing {
	next := listing{repo: repo, since: now, calendar: calendar, held: map[string]bool{}}
	if l.repo == repo {
		next.since = l.since
	}
	for _, b := range all {
		taken := moment{Position: b.Position, Time: b.Time, Due: b.Scheduled.Due}
		next.backups = append(next.backups, good{ID: b.ID, moment: taken})
		next.omitted = b.OmittedWhy
		for _, image := range b.Images {
			next.held[image.UUID] = true
		}
	}
	return next
}

// identity returns the [repo.Repository.Identity] of what was read, or "" if nothing was.
func (l listing) identity() string {
	if l.from == nil {
		return ""
	}
	return l.from.Identity()
}

// assessUnread returns the status of a schedule that has not yet read the repository which has replaced its last one.
// The caller holds the runner's lock.
func (s *series) assessUnread(now time.Time) api.LastBackup {
	out := api.LastBackup{Untried: true}
	if overdue, why := s.trouble(now); why != nil {
		out.Overdue = overdue
		out.SetError(why)
	}
	return out
}

// assess returns the status of a schedule's backups: the newest backup that can be restored, whether a backup is
// overdue, and why. last is the schedule's last backup, and lost reports whether a backup is damaged or gone. The
// caller holds the runner's lock.
func (s *series) assess(p Plan, last good, lost func(id string) bool, now time.Time) api.LastBackup {
	var listed listing
	if s.listed.repo == p.repo() {
		listed = s.listed
	}

	// Go back from the last backup to the newest one that is not lost, if there is any.
	newest := last
	older := listed.backups
	for newest.ID != "" && lost(newest.ID) {
		newest = good{}
		if len(older) > 0 {
			newest = older[len(older)-1]
			older = older[:len(older)-1]
		}
	}

	out := newest.describe(s.opened)
	newest.Time, _ = newest.date(s.opened)
	out.BackupCoverage = s.images.omitted(listed)
	out.Untried = !s.tried
	verified := s.verified.about(listed.identity())
	if p.verifyInterval() > 0 && verified.Repo == p.repo() {
		out.Verified = verified.Ended
	}
	if overdue, why := s.trouble(now); why != nil {
		out.Overdue = overdue
		out.SetError(why)
	}

	switch {
	case out.Overdue, listed.repo == "": // the reason is known already, or the repository has not been read yet
	case newest.ID == "" && last.ID != "":
		out.Overdue = true
		out.Error = "all its backups are damaged or were removed"
		if !p.BackupOnly {
			run := hints.Here("schedule", "run", s.cfg.Directory.String(), p.Name)
			out.SetError(hints.Errorf("%s: `%s` makes a new one", out.Error, run))
		}
	case s.images.needsBackup() && p.BackupOnly && (last.outdated() || s.starved == starvation{plan: p, after: last.ID}):
		out.Overdue = true
		out.SetError(s.outdatedError(p))
	case s.images.needsBackup() && listed.tooOld(p, newest, s.unprotected[p.Name], now):
		out.Overdue = true
		out.Error = "no recent backup can be restored"
		if p.BackupOnly {
			out.Error += "; if no newer snapshot of the whole directory has arrived, check the schedules of its primary"
		}
	case out.Error == "":
		out.Error = prose.Plain(verified.trouble(p, now))
	}
	if out.Error != "" && out.Diagnosis == nil {
		// A nil diagnosis would make a reader of release 0.6.0 derive one from the text.
		out.Diagnosis = new(hints.Diagnosis)
	}
	return out
}

// tooOld reports whether a schedule's next backup is overdue. It counts from newest, the newest backup that can be
// restored. Without such a backup, it counts from noneSince, the time since which the directory has had images but no
// backup. If the time is unknown or far in the future, it counts from the first reading of the repository.
//
// It deliberately ignores what the scheduler considers due or failed. Otherwise one mistake in the scheduler could both
// stop the backups and silence the warning.
func (l listing) tooOld(p Plan, newest good, noneSince events.Instant, now time.Time) bool {
	from := newest.Time.Time()
	least := lateTimeout
	// Such a schedule backs up snapshots that it does not take. Their age depends on the primary and on the replica's
	// delay, so count from when the backup was due, and not from the time of its snapshot.
	if p.BackupOnly {
		from = newest.Due.Time()
		least = staleTimeout
	}
	if newest.ID == "" && noneSince != 0 {
		from = noneSince.Time()
	}
	undated := newest.ID == "" && noneSince == 0
	inFuture := from.Sub(now) > lateTimeout // such a date must not silence the warning until then
	if undated || inFuture {
		from = l.since
	}
	return now.After(l.calendar.Deadline(from, least))
}

// trouble says what is wrong with the work of a series, if anything, and whether that makes a backup overdue.
func (s *series) trouble(now time.Time) (overdue bool, why error) {
	switch {
	case errors.Is(s.failure, job.ErrCancelled):
		return true, errors.New("its job was cancelled")
	// A failure for an unknown repository is out of date: describePlan assesses a series only if its repository is known.
	case s.failure != nil && !errors.Is(s.failure, errUnknownRepository):
		return s.overdue, upToDate(s.failure)
	case !s.late.IsZero() && now.After(s.late):
		return true, hints.Errorf("it is paused, is too slow, or waits for other backups: `%s`", hints.Here("job", "list"))
	}
	return false, nil
}

var errReturned = errors.New("its repository was away, and is back: it catches up by itself")

// upToDate returns the error that a status should show for an earlier failure. If the failure was that the repository
// could not be opened, and the repository has been opened since, the result says that the repository is back. A failure
// stays recorded until the next attempt ends, which can take hours, and the status must not call the repository missing
// for all that time.
func upToDate(failure error) error {
	openFailure, failedToOpen := errors.AsType[openError](failure)
	if !failedToOpen || openFailure.stillAway.Load() {
		return failure
	}
	if errors.Is(failure, errRemoval) {
		return fmt.Errorf("%w: %w", errRemoval, errReturned)
	}
	return errReturned
}

// omitted returns the names of the images that a schedule's backups do not cover: local images, quarantined images, and
// images that an earlier backup had but the newest backup lacks. v has the directory's present images, and l describes
// the backups.
func (v inventory) omitted(l listing) (c api.BackupCoverage) {
	for _, image := range v.local {
		c.OmittedLocal = append(c.OmittedLocal, image.Names[0])
	}
	// A replica sees an image that its primary has quarantined only as absent. Unlike a new image, it is in an earlier backup.
	for _, image := range v.included {
		if l.omitted[image.Names[0]] == api.OmittedAbsent && l.held[image.UUID] {
			c.OmittedAbsent = append(c.OmittedAbsent, image.Names[0])
		}
	}
	var names []string
	for name, why := range l.omitted {
		if why == api.OmittedQuarantined {
			names = append(names, name)
		}
	}
	for _, image := range v.quarantined {
		names = append(names, image.Names[0])
	}
	slices.Sort(names)
	c.OmittedQuarantined = slices.Compact(names)
	return c
}
