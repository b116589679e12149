package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/schedule"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/job"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/lineage"
)

const (
	// After a failure, a series tries again after a delay between these, and at once when another backup is due.
	retryIntervalMin = 10 * time.Second
	retryIntervalMax = 10 * time.Minute
	// clockInterval is how often a series reads the clock, because timers do not notice its jumps. snapshotInterval is how
	// often one that is due looks for a new snapshot, while the copy changes.
	clockInterval    = time.Minute
	snapshotInterval = time.Second
	// lateTimeout is the least time for which a backup may be under way before it counts as overdue.
	lateTimeout = time.Hour
	// staleTimeout is the same for the wait for a newer snapshot. It allows for a primary that takes one a day.
	staleTimeout = 26 * time.Hour
	// arrivalTimeout is the longest wait for a snapshot that the primary was to take, while an earlier one could be backed up.
	arrivalTimeout = time.Hour
)

// series makes and removes the backups of one plan, in a goroutine of its own. All that it must remember is in the
// repository, so another node or site continues it.
type series struct {
	*Runner
	opened   *opening
	name     string
	relisted wait.Signal

	// Guarded by Runner.mu.
	unsure    events.Position // any snapshot up to here may be the base, until the repository has been read
	requested events.Instant  // the time of a manual run that is not done
	next      events.Instant  // of a plan that has its own times
	late      time.Time       // from then on, the attempt that is under way is overdue
	tried     bool            // an attempt has ended since the opening
	failure   error
	overdue   bool // false if only a removal has failed
	images    inventory
	listed    listing
	verified  verification
	starved   starvation

	// Used only by the goroutine, and by its job while it waits for that.
	calendar   schedule.Calendar
	calendarOf events.ScheduleSettings
	unpruned   bool // backups or failed tries were removed, but not yet their chunks
}

// goal is the work that a series has to do. Without a snapshot or a time, it only removes expired backups.
type goal struct {
	plan     Plan
	snapshot string // its UUID
	moment
}

// Wake makes the runner look at its schedules again, and starts the goroutines of each new schedule that makes backups.
// Call it after the schedules have changed, or have taken a snapshot.
func (r *Runner) Wake() {
	defer r.replanned.Notify()
	r.mu.Lock()
	defer r.mu.Unlock()
	o := r.opening
	if o == nil {
		return
	}
	r.wakeShippers(o)
	for _, p := range o.plans() {
		if o.series[p.Name] == nil {
			newest, _ := o.newest(p)
			s := &series{Runner: r, opened: o, name: p.Name, unsure: newest.Position}
			o.series[p.Name] = s
			ctx, retire := context.WithCancel(o.ctx)
			o.running.Go(func() {
				defer retire()
				s.run(ctx)
			})
			o.running.Go(func() { s.runVerifications(ctx) })
		}
	}
}

// run is the loop of one schedule, until ctx ends or the schedule is removed. It makes an attempt whenever the goal
// changes, which consists of the schedule's settings and the snapshot to back up. It repeats a failed attempt after a
// delay, or as soon as the repository is back. It does not repeat an attempt that a user has cancelled. A repository
// that has taken the place of another gets an attempt of its own.
func (s *series) run(ctx context.Context) {
	var tried goal
	var retry <-chan time.Time
	var repaired, replaced <-chan struct{}
	backoff := wait.Backoff{First: retryIntervalMin, Max: retryIntervalMax}
	again := false
	for ctx.Err() == nil {
		replanned := s.replanned.Watch()
		changed := s.cfg.Wakeup.Watch()
		p, ok := s.planOrRetire()
		if !ok {
			s.save()
			return
		}
		s.takeInventory(p)

		if g := s.goalOf(p); g != tried || again {
			before := tried
			readable := s.cfg.Repositories.watchReadable(p.repo())
			replaced = s.cfg.Repositories.watchReplaced(p.repo())
			var err error
			tried, err = s.attempt(ctx, p)
			if ctx.Err() != nil {
				return
			}
			s.record(tried, err, tried != before)
			retry = nil
			repaired = nil
			again = false
			switch {
			case err == nil:
				tried = goal{plan: p} // the goal that has nothing to back up
				backoff.Reset()
			case !errors.Is(err, job.ErrCancelled):
				retry = time.After(backoff.Next())
				repaired = readable
			}
		}

		tick, due := s.tick(p, tried)
		// A change of the copy may bring the snapshot that a due backup waits for. At other times it does not matter.
		if !due {
			changed = nil
		}
		select {
		case <-retry:
			again = true
		case <-repaired:
			again = true
		case <-replaced:
			again = true
		case <-changed:
			wait.Sleep(ctx, snapshotInterval)
		case <-tick:
		case <-replanned:
		case <-ctx.Done():
		}
	}
}

// planOrRetire returns the current settings of the schedule. If the schedule is gone, it returns false, and removes the
// schedule's state from the runner. [Runner.Wake] then starts a new series if the name is used again.
func (s *series) planOrRetire() (Plan, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p, ok := s.opened.plan(s.name)
	if !ok {
		delete(s.opened.series, s.name)
		delete(s.last, origin{Schedule: s.name})
		delete(s.unprotected, s.name)
	}
	return p, ok
}

// lastOf returns the last good backup of a plan, which may be zero. It needs the runner's lock.
func (r *Runner) lastOf(p Plan) good {
	if last := r.last[origin{Schedule: p.Name}]; last.Repo == p.repo() {
		return last
	}
	return good{}
}

// useCalendar loads the calendar of a plan, unless it has it.
func (s *series) useCalendar(p Plan) error {
	if s.calendarOf == p.Settings {
		return nil
	}
	calendar, err := schedule.NewCalendar(p.Settings)
	if err == nil {
		s.calendar = calendar
		s.calendarOf = p.Settings
	}
	return err
}

// upcoming returns and records when the next backup is due, for a schedule that takes no snapshots. A pending manual
// run takes precedence over the calendar. The result is zero if there is no manual run and the calendar is invalid.
func (s *series) upcoming(p Plan) events.Instant {
	err := s.useCalendar(p)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requested = min(s.requested, events.InstantOf(time.Now())) // the clock may have been set back
	s.next = s.requested
	if s.next == 0 && err == nil {
		done := time.Unix(0, int64(cmp.Or(s.lastOf(p).Due, p.Since)))
		s.next = events.InstantOf(s.calendar.Upcoming(done, time.Now()))
	}
	return s.next
}

// tick returns a timer after which the schedule p should check again for a due backup, and whether a backup is due
// already. tried is the goal (the settings and the snapshot) of the last attempt. A schedule that takes its own
// snapshots is woken by each snapshot, so it gets a nil channel.
func (s *series) tick(p Plan, tried goal) (_ <-chan time.Time, due bool) {
	if !p.BackupOnly {
		return nil, false
	}
	next := s.upcoming(p)
	if left := time.Until(next.Time()); left > 0 {
		return time.After(min(left, clockInterval)), false
	}
	// Look again soon if the backup waits for a snapshot, or if it has become due only since the caller's last look.
	if s.awaits(p, next) || s.goalOf(p) != tried {
		return time.After(snapshotInterval), true
	}
	// At the next time of the calendar, the data that the run has may become outdated.
	if s.calendarOf == p.Settings {
		return time.After(min(clockInterval, time.Until(s.calendar.Next(time.Now())))), true
	}
	return time.After(clockInterval), true
}

// awaits reports whether the backup that was due at the time due should still wait for a snapshot from the primary. A
// manual run does not wait, and neither does the retry of a failed backup.
func (s *series) awaits(p Plan, due events.Instant) bool {
	s.mu.Lock()
	urgent := s.requested != 0 || s.overdue
	isFirst := s.lastOf(p).ID == ""
	// s.unprotected has no time yet if the first images were created after the last inventory. The wait then begins now.
	since := cmp.Or(s.unprotected[p.Name], events.InstantOf(time.Now()))
	s.mu.Unlock()
	if urgent || due == 0 {
		return false
	}

	primary := s.opened.Store.Schedules().Schedules
	newest, _ := s.opened.newest(p)
	lacksFirstSnapshot := isFirst && newest.Position == 0 && s.opened.inventory().needsBackup()
	if lacksFirstSnapshot && time.Now().Before(firstSnapshotDeadline(primary, s.calendar, since.Time())) {
		return true
	}
	return awaitsSnapshot(primary, due.Time(), s.calendar.Next(due.Time()), time.Now())
}

// takeInventory returns the directory's images, and keeps them for its status.
func (s *series) takeInventory(p Plan) inventory {
	images := s.opened.inventory()
	s.setImages(p, images, time.Now())
	return images
}

// setImages stores the directory's images for the schedule's status. It also maintains s.unprotected, the time since
// which the directory has had images but no backup by this schedule. That time is saved, so that a restart does not
// delay the warning.
func (s *series) setImages(p Plan, images inventory, now time.Time) {
	s.mu.Lock()
	s.images = images
	before := s.unprotected[p.Name]
	if s.lastOf(p).ID != "" || !images.needsBackup() {
		delete(s.unprotected, p.Name)
	} else if before == 0 || before.Time().After(now) {
		s.unprotected[p.Name] = events.InstantOf(now)
	}
	changed := s.unprotected[p.Name] != before
	s.mu.Unlock()
	if changed {
		s.save()
	}
}

// goalOf returns the snapshot that the schedule p should back up now, and the time for which that backup is due. A goal
// with only the plan means that there is nothing to back up. A due backup waits until there is a newer snapshot than
// the last backup's, because a second backup of the same snapshot would push another backup out of the retention.
// A newer snapshot that is outdated is backed up, but the run stays due. Each run stores only one of those, because a
// replica that catches up gets one after the other.
func (s *series) goalOf(p Plan) goal {
	var due events.Instant
	if p.BackupOnly {
		due = s.upcoming(p)
		if due.Time().After(time.Now()) || s.awaits(p, due) {
			return goal{plan: p}
		}
	}

	newest, snapshot := s.opened.newest(p)
	s.mu.Lock()
	last := s.lastOf(p)
	s.mu.Unlock()
	isNew := newest.Position != 0 && newest.newerThan(last.moment)
	if p.BackupOnly && isNew {
		if s.checkOutdated(p, due, newest, last) {
			if last.storedFor(due, time.Now()) {
				return goal{plan: p}
			}
			newest.OutdatedFor = due
		}
	} else if p.BackupOnly && last.ID != "" {
		s.checkOutdated(p, due, last.moment, last)
	}
	switch {
	case newest.Position == 0 && len(s.opened.Store.Images()) > 0:
		// There are images, but no snapshot. If a backup is due, this goal makes its attempt fail and report that.
		return goal{plan: p, Due: due}
	case !isNew:
		return goal{plan: p}
	}
	newest.Due = cmp.Or(due, newest.Due)
	uuid := store.SnapshotUUID(snapshot.ID, snapshot.Position, snapshot.Created)
	return goal{plan: p, snapshot: uuid, moment: newest}
}

// errRemoval is matched by an error that has left the backups as recent as they should be.
var errRemoval = errors.New("remove expired backups")

// attempt does one round of a schedule's work: it lists the schedule's backups, makes the backup that is due, and
// removes the expired backups. It returns the goal that it has worked on: the settings, and the snapshot if a backup
// was due.
func (s *series) attempt(ctx context.Context, p Plan) (goal, error) {
	repository, missing := s.repository(p.repo())
	var all []repo.Backup
	err := cmp.Or(missing, s.useCalendar(p))
	if err == nil {
		s.setLate()
		s.expectRepository(repository, p)
		all, err = s.read(ctx, repository, p)
	}
	// Until the repository has been read, any snapshot up to s.unsure is kept, because it may be the base of the next
	// backup. Now the base is known, or there is no repository and so no base. The primary may remove the others.
	if err == nil || missing != nil {
		s.mu.Lock()
		s.unsure = 0
		s.mu.Unlock()
		s.opened.released()
	}
	g := s.goalOf(p)
	if err != nil {
		return g, err
	}

	if g.Due != 0 || g.snapshot != "" {
		g, err = s.backUpInTurn(ctx, repository, p, all)
		if ctx.Err() != nil {
			return g, err
		}
		s.opened.released()
		var unread error
		all, unread = s.read(ctx, repository, p) // again, because hours may have passed
		if unread != nil {
			return g, cmp.Or(err, fmt.Errorf("%w: %w", errRemoval, unread))
		}
	}

	// Expired backups are removed after a failed backup too, because a lower retention may be what makes room.
	unremoved := s.removeExpired(ctx, repository, p, all)
	if unremoved != nil && err == nil {
		err = fmt.Errorf("%w: %w", errRemoval, repository.explain(unremoved))
	}
	return g, err
}

// expectRepository tells the repository that it has existed, if the schedule remembers a backup there.
func (s *series) expectRepository(repository *Repository, p Plan) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lastOf(p).ID != "" {
		repository.existed.Store(true)
	}
}

// setLate sets the time from which the attempt that begins now is overdue.
func (s *series) setLate() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.late = s.calendar.Deadline(time.Now(), lateTimeout)
}

// seriesOf returns the ID that marks the backups of the schedule p in a repository. The ID uses the directory's history
// ID, which is the same at all sites but differs between namesakes. A schedule that takes no snapshots belongs to one
// site, so its ID includes the site.
func (r *Runner) seriesOf(o *opening, p Plan) string {
	id := o.Store.Identity().History + "/" + p.Name
	if p.BackupOnly {
		id += "/" + r.cfg.SiteUUID
	}
	return id
}

// list returns the complete backups of a plan that belong to this copy's history, in the order of their making.
// It also returns the handle through which it has read them.
func (r *Runner) list(ctx context.Context, o *opening, repository *Repository, p Plan) ([]repo.Backup, *repo.Repository, error) {
	opened, err := repository.open(ctx) // before the wait for a turn, so that all callers learn at once of a repository that is gone
	if err != nil {
		return nil, nil, repository.explain(err)
	}
	tags := o.Store.Tags()
	from := destination{Repository: repository, repo: opened}
	all, err := from.listSeries(ctx, r.cfg.Directory.String(), r.seriesOf(o, p), lineage.History{Tags: tags})
	return slices.DeleteFunc(all, func(b repo.Backup) bool { return ofOtherClaim(b, tags) }), opened, err
}

// read lists the schedule's backups in the repository, oldest first. It updates the status from them, and records the
// newest as the last good backup.
func (s *series) read(ctx context.Context, repository *Repository, p Plan) ([]repo.Backup, error) {
	began := time.Now()
	all, from, err := s.list(ctx, s.opened, repository, p)
	if err != nil {
		return nil, err
	}
	repository.present.add(began, all...)
	defer s.relisted.Notify()
	s.mu.Lock()
	defer s.mu.Unlock()
	// The attempt may take hours, and meanwhile the status must not show what was wrong with another disk.
	replaced := s.listed.from != nil && !from.SameAs(s.listed.from)
	if s.overdue && (replaced || errors.Is(s.failure, repo.ErrGone)) {
		s.failure = errReturned
	}
	s.listed = s.listed.update(p.repo(), s.calendar, all, began)
	s.listed.from = from
	s.listed.arrivals = repository.arrivals.Load()
	delete(s.last, origin{Schedule: p.Name})
	if len(all) > 0 {
		s.setLast(p.repo(), all[len(all)-1])
	}
	return all, nil
}

// backUpInTurn waits until no other job conflicts, and makes the backup that is due by then. all are the earlier backups of
// the series.
func (s *series) backUpInTurn(ctx context.Context, repository *Repository, p Plan, all []repo.Backup) (goal, error) {
	for {
		running, changed := s.Jobs.All()
		if conflicting(running, events.JobBackup, p.repo()) == nil {
			g, err := s.tryBackUp(ctx, repository, p, all)
			if !errors.Is(err, errJobRuns) {
				return g, err
			}
		}
		if err := wait.For(ctx, changed); err != nil {
			return goal{plan: p}, err
		}
	}
}

// tryBackUp makes the schedule's due backup, if there is one, and waits for its end. It first waits for a turn, because
// only a few schedules may use a repository at once. all are the schedule's earlier backups, oldest first. The returned
// goal says which snapshot was due after the wait.
func (s *series) tryBackUp(ctx context.Context, repository *Repository, p Plan, all []repo.Backup) (goal, error) {
	if err := repository.scheduled.Acquire(ctx, 1); err != nil {
		return goal{plan: p}, err
	}
	defer repository.scheduled.Release(1)
	g := s.goalOf(p)
	current, _ := s.opened.plan(p.Name)
	nothingDue := g == (goal{plan: p})
	if current != p || nothingDue { // the settings or the goal may have changed during the wait
		return g, nil
	}
	if g.snapshot == "" {
		return g, s.noSnapshotError()
	}

	scheduled := repo.Scheduled{Name: p.Name, Series: s.seriesOf(s.opened, p), Number: 1, Due: g.Due, OutdatedFor: g.OutdatedFor}
	if g.outdated() { // the retention counts it at the time of its data, and the next owner finds the run due
		scheduled.Due = g.Time
	}
	scheduled.Claim = claimOf(s.opened.Store.Tags(), g.Position).Chain
	if len(all) > 0 {
		scheduled.Number += all[len(all)-1].Scheduled.Number
	}
	request := api.BackupRequest{Repo: p.repo(), Snapshot: g.snapshot, Label: p.Name, Bandwidth: p.Settings.Backup.Bandwidth}
	j, err := s.create(request, scheduled)
	if err != nil {
		return g, err
	}
	if err := j.Wait(); err != nil {
		return g, jobError{err}
	}
	return g, nil
}

// jobError is the error of a job, which has had its event.
type jobError struct{ error }

func (e jobError) Unwrap() error { return e.error }

// removeExpired removes the backups that the schedule p no longer keeps, and deletes their unused chunks. all are the
// schedule's backups. It spares a backup that is being restored, and removes nothing if the schedule's settings have
// changed meanwhile.
func (s *series) removeExpired(ctx context.Context, repository *Repository, p Plan, all []repo.Backup) error {
	present := s.takeInventory(p).all()
	ids, err := expired(all, p.Settings, present, repository.damaged())
	ids = slices.DeleteFunc(ids, repository.pinned)
	current, _ := s.opened.plan(p.Name)
	nothingToDo := len(ids) == 0 && !s.unpruned
	if err != nil || current != p || nothingToDo {
		return err
	}

	opened, err := repository.openSame(ctx, s.listed.from) // only this goroutine changes the listing
	if err != nil {
		return err
	}
	if len(ids) > 0 { // an older copy of the repository would lack the backups that make these expire
		if err := opened.CheckStillHas(ctx, all[len(all)-1].ID); err != nil {
			return err
		}
	}
	s.unpruned = true
	lastOf := lastBackupOf(s.cfg.Directory, all, ids)
	// Ask only after the first removal. With some S3 credentials, only a delete reveals that the bucket is versioned.
	versioned := sync.OnceValue(func() bool { return repository.keepsVersions(ctx) })
	for _, id := range ids {
		if err := opened.Remove(ctx, id); err != nil {
			if repo.IsNoBackup(err) { // it is gone already
				continue
			}
			return err
		}
		detail := fmt.Sprintf("%s of schedule %s", id, p.Name)
		if images := lastOf[id]; len(images) > 0 {
			detail += fmt.Sprintf(", its last backup of %.1000s", strings.Join(images, ", "))
		}
		if versioned() {
			detail += "; the bucket is versioned, so only a lifecycle rule frees its space"
		}
		s.cfg.Emit(p.repo(), events.BackupExpired, detail)
	}

	err = repository.pruneOnce(ctx, opened)
	s.unpruned = err != nil
	return err
}

// record stores the outcome of an attempt for the schedule's status. g says which backup the attempt was to make, and
// first says that g differs from the previous attempt's goal. A failure is logged and emitted as an event, unless the
// same goal has just failed before, or the backup's job has emitted the event itself.
func (s *series) record(g goal, err error, first bool) {
	s.mu.Lock()
	isNews := first || s.failure == nil
	s.tried = true
	s.late = time.Time{}
	s.failure = err
	s.overdue = err != nil && !errors.Is(err, errRemoval)
	requestServed := !s.overdue && s.requested == g.Due
	if requestServed || errors.Is(err, job.ErrCancelled) {
		s.requested = 0
	}
	s.mu.Unlock()

	if err == nil {
		s.save()
	} else if isNews && !errors.As(err, new(jobError)) {
		s.cfg.Log.Warn("the backups of a schedule have failed, and are tried again", "schedule", s.name, "error", err)
		s.cfg.Emit(g.plan.repo(), events.BackupFailed, fmt.Sprintf("schedule %s: %v", s.name, err))
	}
}
