package scheduler

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/schedule"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/backup"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/freeze"
	"tidemark/services/journal/internal/ops"
	"tidemark/services/journal/internal/writer"
)

const (
	// roundInterval is the longest time between two rounds, and retryInterval the time after one that has failed.
	roundInterval = time.Minute
	retryInterval = 10 * time.Second
	// contactTimeout is how long a directory that may have been replaced waits for its peers, which are asked every 3 s.
	// It looks for their answer each contactInterval.
	contactTimeout  = 15 * time.Second
	contactInterval = time.Second
	// stuckTimeout is how long a round may take before the schedules that wait for it count as overdue.
	stuckTimeout = 2 * time.Minute
	// lateTimeout is the least age at which a schedule's newest snapshot is too old, although nothing has failed.
	lateTimeout = time.Hour
)

// Config is what a [Scheduler] needs from the other parts of its directory.
type Config struct {
	Copy      *host.Copy
	Ops       *ops.Runner
	Checks    *ops.Checks
	Snapshots *ops.Snapshots
	Freezes   *freeze.Coordinator
	Backups   *backup.Runner
	Now       func() time.Time
	// Trees returns the schedules that the site's trees give the directory, by name.
	Trees func() map[string]events.TreeScheduleSet
	// Replaced reports whether another site may have been promoted, and whether that is known, while this site could still
	// follow the other without a resync. A snapshot here would make a resync necessary. Rounds therefore wait: briefly if
	// the promotion is only possible, and without limit if it is known.
	Replaced func() (may, is bool)
	// Crowded names a site whose replica is short of space, or returns "".
	Crowded func() string
}

// Scheduler runs the schedules of one opening of a directory.
type Scheduler struct {
	cfg     Config
	round   sync.Mutex // held during a round
	running sync.WaitGroup
	// unfrozen says, by schedule, why the last run has taken its snapshot unfrozen.
	unfrozen sync.Map
	freezing atomic.Int32 // counts the runs whose snapshot may yet be recorded as frozen

	mu       sync.Mutex
	ctx      context.Context //nolint:containedctx // Wake starts the goroutine under it; nil unless started
	started  time.Time
	wake     chan struct{} // nil while no goroutine runs
	began    time.Time     // of the current round; zero between rounds
	failures map[string]failure
	// calendars saves loading a time zone for each status. Each round empties it.
	calendars map[events.ScheduleSettings]schedule.Calendar
}

// failure is why the last round has not served a schedule.
type failure struct {
	err     error
	overdue bool      // false if only the pruning has failed
	time    time.Time // that the schedule was to run for; each gets one event
}

// New returns a scheduler. It runs no round until [Scheduler.Start].
func New(cfg Config) *Scheduler { return &Scheduler{cfg: cfg} }

// Start runs the schedules until ctx ends or stop is called, which waits for the current round.
func (s *Scheduler) Start(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	s.mu.Lock()
	s.ctx = ctx
	s.started = s.cfg.Now()
	s.mu.Unlock()
	s.Wake()
	return func() {
		s.mu.Lock()
		s.ctx = nil
		s.mu.Unlock()
		cancel()
		s.running.Wait()
	}
}

// Wake requests a round, a pass that takes the due snapshots of all schedules and removes the expired ones. It starts
// the scheduler's goroutine if there are schedules and none is running. Call it after the directory's schedules have
// changed, or those that it inherits from a tree of directories.
func (s *Scheduler) Wake() {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.wake != nil:
		wait.Wake(s.wake)
	case s.ctx != nil && len(s.names()) > 0:
		ctx := s.ctx
		wake := make(chan struct{}, 1)
		s.wake = wake
		s.running.Go(func() { s.run(ctx, wake) })
	}
}

// Running reports whether the scheduler has a goroutine.
func (s *Scheduler) Running() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.wake != nil
}

// names returns the sorted names of the schedules that the directory has, or is to get from a tree.
func (s *Scheduler) names() []string {
	names := slices.Collect(maps.Keys(s.cfg.Trees()))
	for _, one := range s.table().Schedules {
		names = append(names, one.Name)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func (s *Scheduler) table() store.ScheduleTable { return s.cfg.Copy.Store.Schedules() }

// run does rounds until ctx ends or no schedule is left.
func (s *Scheduler) run(ctx context.Context, wake <-chan struct{}) {
	for ctx.Err() == nil {
		next := s.Round(ctx)
		if s.retire() {
			return
		}
		select {
		case <-time.After(next):
		case <-wake:
		case <-ctx.Done():
		}
	}
}

// retire reports whether no schedule is left, so that the scheduler's goroutine must end. If so, it resets the
// scheduler's state, and a later Wake starts another goroutine.
func (s *Scheduler) retire() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.names()) > 0 {
		return false
	}
	s.wake = nil
	s.failures = nil
	s.calendars = nil
	return true
}

// Round takes the due snapshots of every schedule and removes the expired ones, and returns the time until the next
// round. It reports each failure once. If another site may have been promoted in this primary's place, the first rounds
// after the start do nothing, so that the peers have time to answer.
func (s *Scheduler) Round(ctx context.Context) time.Duration {
	s.round.Lock()
	defer s.round.Unlock()
	s.mu.Lock()
	s.began = s.cfg.Now()
	s.calendars = nil
	justStarted := s.began.Sub(s.started).Abs() < contactTimeout
	before := s.failures
	s.mu.Unlock()

	mayBeReplaced, replaced := s.cfg.Replaced()
	if mayBeReplaced && !replaced && justStarted { // give the peers time to answer
		s.endRound(before)
		return contactInterval
	}

	next := s.cfg.Now().Add(roundInterval)
	failures := map[string]failure{}
	for _, name := range s.names() {
		again, f := s.serve(ctx, name, replaced)
		if again.Before(next) {
			next = again
		}
		if f.err == nil || ctx.Err() != nil || errors.Is(f.err, writer.ErrClosed) {
			continue
		}
		was, failedBefore := before[name]
		alreadyReported := failedBefore && was.time.Equal(f.time) && was.overdue == f.overdue
		if !alreadyReported {
			s.report(name, f.err)
		}
		failures[name] = f
	}
	s.endRound(failures)
	s.cfg.Backups.Wake()
	return min(next.Sub(s.cfg.Now()), roundInterval)
}

func (s *Scheduler) endRound(failures map[string]failure) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.began = time.Time{}
	s.failures = failures
}

func (s *Scheduler) report(name string, err error) {
	s.cfg.Copy.Dir.Log.Warn("a schedule has failed, and is tried again", "schedule", name, "error", err)
	s.cfg.Copy.Dir.EmitAbout(name, events.ScheduleFailed, err.Error())
}

// serve does one round's work for the named schedule. It updates the schedule if it is inherited from a tree of
// directories, takes a snapshot if one is due, and removes expired snapshots. It returns when the schedule next needs a
// round, and what has failed, if anything. replaced is set if another site is known to be primary too, and nothing is
// changed then.
func (s *Scheduler) serve(ctx context.Context, name string, replaced bool) (again time.Time, f failure) {
	retry := func() time.Time { return s.cfg.Now().Add(retryInterval) }
	if replaced {
		return retry(), s.heldBack(name)
	}

	treeErr := s.followTree(ctx, name)
	one, found := s.table().Find(name)
	if !found {
		s.unfrozen.Delete(name)
		return retry(), failure{err: treeErr, overdue: true}
	}
	calendar, err := s.calendar(one.Settings)
	if err != nil {
		return retry(), failure{err: err, overdue: true}
	}

	now := s.cfg.Now()
	f.time = upcoming(calendar, one, now)
	again = f.time
	takeErr := s.yielding(one)
	if takeErr == nil && !f.time.After(now) { // a snapshot is due
		again = calendar.Next(f.time)
		takeErr = s.takeDue(ctx, one, f.time)
	}
	pruned, pruneErr := s.prune(ctx, one, calendar.Zone())

	f.err = cmp.Or(takeErr, treeErr, pruneErr)
	f.overdue = takeErr != nil || treeErr != nil
	switch {
	case f.err != nil && retry().Before(again):
		return retry(), f
	case f.err == nil && len(pruned.removed) == removalsMax: // more may have expired
		return now, f
	}
	return again, f
}

// heldBack returns the failure to report for a schedule that must take no snapshot, because another site is primary
// too. The result is zero, for no failure, until a snapshot is due.
func (s *Scheduler) heldBack(name string) failure {
	one, found := s.table().Find(name)
	if !found {
		return failure{}
	}
	now := s.cfg.Now()
	if calendar, err := s.calendar(one.Settings); err == nil && upcoming(calendar, one, now).After(now) {
		return failure{}
	}
	err := fault.New(fault.SplitBrain, "another site is primary too, and a snapshot here would make a resync necessary")
	return failure{err: err, overdue: true}
}

// upcoming returns the time that a schedule runs for next.
func upcoming(c schedule.Calendar, one store.Schedule, now time.Time) time.Time {
	return c.Upcoming(time.Unix(0, int64(one.Done)), now) // zero is a time here: that of a clock that was never set
}

// calendar returns the calendar that computes a schedule's times from its settings. Calendars are cached, because
// building one loads a time zone. They are cached only while the scheduler's goroutine runs, because only its rounds
// empty the cache.
func (s *Scheduler) calendar(settings events.ScheduleSettings) (schedule.Calendar, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c, known := s.calendars[settings]; known {
		return c, nil
	}
	c, err := schedule.NewCalendar(settings)
	if err == nil && s.wake != nil {
		if s.calendars == nil {
			s.calendars = map[events.ScheduleSettings]schedule.Calendar{}
		}
		s.calendars[settings] = c
	}
	return c, err
}

// Describe describes the directory's schedules, sorted by name. It includes a schedule that the directory should
// inherit from a tree of directories, if the attempt to record that schedule in the journal has failed.
func (s *Scheduler) Describe() (all []api.Schedule) {
	for _, name := range s.names() {
		one, found := s.table().Find(name)
		if !found {
			one = s.ofTree(s.cfg.Trees()[name])
			one.Name = name
			one.Done = events.InstantOf(s.cfg.Now())
		}
		if out := s.describe(one); found || out.Overdue {
			all = append(all, out)
		}
	}
	return all
}

// describe returns a schedule's status. It is overdue if its last round has failed to take a snapshot, if the current
// round is stuck, or if its newest snapshot is too old.
func (s *Scheduler) describe(one store.Schedule) api.Schedule {
	out := s.cfg.Copy.DescribeSchedule(one)
	now := s.cfg.Now()
	out.LastBackup = s.cfg.Backups.LastOf(one.Name)
	out.Unfrozen = s.whyUnfrozen(one)
	tooOld := false
	if calendar, err := s.calendar(one.Settings); err == nil {
		out.Next = events.InstantOf(upcoming(calendar, one, now))
		tooOld = newestIsTooOld(s.table(), out, calendar, now)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if f, failed := s.failures[one.Name]; failed {
		out.Overdue = f.overdue
		out.SetError(f.err)
	}
	stuck := !s.began.IsZero() && now.Sub(s.began) > stuckTimeout
	due := !out.Next.Time().After(now)
	if stuck && due && !out.Overdue {
		out.Overdue = true
		out.SetError(fault.New(fault.Busy, "it waits for other operations on the directory"))
	}
	if tooOld && !out.Overdue {
		out.Overdue = true
		remedy := hints.Here("schedule", "run", out.Directory, one.Name)
		out.SetError(hints.Errorf("it has no snapshot of its last two times: `%s` takes one", remedy))
	}
	return out
}

// newestIsTooOld reports whether a schedule's newest snapshot is so old that the schedule counts as overdue. It looks
// at the snapshots that exist, and not at the time that the scheduler has recorded as done. The snapshot counts as made
// at its scheduled time, or at the time that its age implies if that is earlier, because a clock that was ahead leaves
// a scheduled time in the future. The result is false if the schedule has no snapshot.
func newestIsTooOld(t store.ScheduleTable, s api.Schedule, c schedule.Calendar, now time.Time) bool {
	for _, taken := range slices.Backward(t.Snapshots) {
		if taken.Schedule == s.Name {
			// taken is the schedule's newest snapshot, and s.AgeSeconds is the age of that snapshot.
			age := time.Duration(s.AgeSeconds * float64(time.Second))
			made := min(taken.Due, events.InstantOf(now.Add(-age)))
			return now.After(c.Deadline(made.Time(), lateTimeout))
		}
	}
	return false
}
