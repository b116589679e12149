package backup

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/job"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// previewTimeout is how long a dry run waits for a repository. It leaves the command time to say why it has given up.
const previewTimeout = 8 * time.Second

// Describe returns the schedules that make backups but take no snapshots. In last, it returns the last good backup of
// every schedule that makes backups, and the last good manual backup in each repository.
func (r *Runner) Describe() (schedules []api.Schedule, last []api.LastBackup) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if o := r.opening; o != nil {
		for _, p := range o.plans() {
			one := r.describePlan(o, p)
			last = append(last, *one.LastBackup)
			if p.BackupOnly {
				schedules = append(schedules, one)
			}
		}
	}
	for from, g := range r.last {
		repository := r.cfg.Repositories.get(g.Repo)
		manual := from.Schedule == ""
		if manual && repository != nil && !repository.lost()(g.ID) {
			last = append(last, g.describe(r.opening))
		}
	}
	slices.SortFunc(last, func(a, b api.LastBackup) int {
		return cmp.Or(cmp.Compare(a.Repo, b.Repo), cmp.Compare(a.Schedule, b.Schedule))
	})
	return schedules, last
}

// LastOf returns the last good backup of a schedule that also takes snapshots. It returns nil if there is no such
// schedule that makes backups here.
func (r *Runner) LastOf(schedule string) *api.LastBackup {
	r.mu.Lock()
	defer r.mu.Unlock()
	if o := r.opening; o != nil {
		if p, ok := o.plan(schedule); ok && !p.BackupOnly {
			return r.describePlan(o, p).LastBackup
		}
	}
	return nil
}

// date returns when a snapshot was taken, as [ages.Counter.Date] does. o may be nil.
func (m moment) date(o *opening) (made events.Instant, known bool) {
	if o == nil {
		return m.Time, !m.Time.Time().After(time.Now())
	}
	return o.Ages.Date(m.Position, m.Time)
}

func (g good) describe(o *opening) api.LastBackup {
	out := api.LastBackup{Repo: g.Repo, Schedule: g.Schedule, ID: g.ID, Time: g.Time}
	if g.ID != "" {
		made, known := g.date(o)
		out.AgeSeconds = max(0, time.Since(made.Time()).Seconds())
		out.AgeUnknown = !known
	}
	return out
}

// describePlan returns the status of a plan, with its last backup and any trouble. It needs the runner's lock.
func (r *Runner) describePlan(o *opening, p Plan) api.Schedule {
	s := o.series[p.Name]
	if s == nil { // it has not been started yet
		s = &series{Runner: r, opened: o}
	}
	last := r.lastOf(p).describe(o)
	if repository, missing := r.knownRepository(p.repo()); missing != nil {
		last.Overdue = true
		last.SetError(missing)
		last.Diagnosis.Remedies = hints.Do("give this node the repository's file, as the error says; then", hints.Here("backup", "reload"))
	} else {
		last = s.assess(p, r.lastOf(p), repository.lost(), time.Now())
		if s.listed.repo == p.repo() && repository.hasReplaced(s.listed.from) {
			last = s.assessUnread(time.Now())
		}
		if shipper := o.shippers[p.Name]; shipper != nil {
			last.Continuous = shipper.progress.assess(p.interval(), o.end(), repository.lost(), time.Now())
			stillStarting := shipper.progress.current.IsZero() && !last.Continuous.Late
			last.Untried = last.Untried || stillStarting
			addLag(last.Continuous, shipper.progress.lag, o.lag())
		}
	}

	last.Repo = p.repo()
	last.Schedule = p.Name
	return api.Schedule{
		Name: p.Name, Directory: r.cfg.Directory.String(), Tree: p.Tree, ScheduleSettings: p.Settings, BackupOnly: p.BackupOnly,
		Next: s.next, LastBackup: &last,
	}
}

// addLag makes a replica's moment older by its lag. If the copy has changed since the last upload, it may have caught
// up, so the lag of then counts too.
func addLag(c *api.ContinuousBackup, then, now api.Lag) {
	if c.ID == "" {
		return
	}
	if c.AgeSeconds == 0 {
		then = now
	}
	c.AgeSeconds += max(then.Seconds, now.Seconds)
	c.AgeUnknown = then.Unknown || now.Unknown
}

// Needs returns an error with the code [fault.Busy] if backups need the snapshots at a position. That is so while a
// backup reads them, and if they are the base of a schedule's next backup. The base is the snapshot of the last backup,
// without which the next backup would have to read all data.
func (r *Runner) Needs(position events.Position) error {
	// Check the running jobs first. A job records its backup in r.last before it ends, so a job that ends between
	// the two checks is seen by the second.
	if err := r.Reads(position); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.opening == nil {
		return nil
	}
	for name, s := range r.opening.series {
		// Until the schedule has read its repository, any snapshot up to s.unsure may be the base.
		mayBeBase := position <= s.unsure
		isBase := r.last[origin{Schedule: name}].Position == position
		if mayBeBase || isBase {
			return fault.New(fault.Busy, "it is the base of the next backup of schedule %s", name)
		}
	}
	return nil
}

// Reads returns an error with the code [fault.Busy] if a backup is reading the snapshots at a position.
func (r *Runner) Reads(position events.Position) error {
	for _, j := range r.Jobs.Open() {
		if j.Type == events.JobBackup && j.Backup.Position == position {
			return fault.New(fault.Busy, "backup %s is reading it", j.ID)
		}
	}
	return nil
}

// CheckPlan returns an error if the node lacks the repository of a schedule. It does not contact the repository.
func (r *Runner) CheckPlan(settings events.ScheduleSettings) error {
	if settings.Backup.Repo == "" {
		return nil
	}
	_, err := r.repository(settings.Backup.Repo)
	return err
}

// Preview returns the IDs of the backups that the retention of the schedule p would remove. If next is not zero, it
// assumes one more backup, which is due at that time. lastOf names, by backup ID, the images whose last backup would be
// removed.
func (r *Runner) Preview(ctx context.Context, p Plan, next events.Instant) (ids []string, lastOf map[string][]string, _ error) {
	if p.repo() == "" {
		return nil, nil, nil
	}
	o, closed := r.current()
	repository, missing := r.repository(p.repo())
	if err := cmp.Or(closed, missing); err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, previewTimeout)
	defer cancel()
	all, _, err := r.list(ctx, o, repository, p)
	if err != nil {
		return nil, nil, fmt.Errorf("its backups cannot be listed: %w", err)
	}

	images := o.inventory()
	if next != 0 {
		all = append(all, repo.Backup{Images: images.included, Scheduled: repo.Scheduled{Due: next}})
	}
	ids, err = expired(all, p.Settings, images.all(), repository.damaged())
	return ids, lastBackupOf(r.cfg.Directory, all, ids), err
}

func (r *Runner) current() (*opening, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.opening == nil {
		return nil, job.ClosedError(r.cfg.Directory)
	}
	return r.opening, nil
}

// PreviewBackupOnly is the dry run of [api.ScheduleCreate] for a schedule that only makes backups.
func (r *Runner) PreviewBackupOnly(ctx context.Context, request api.ScheduleCreateRequest) (api.ScheduleResult, error) {
	out := api.ScheduleResult{DryRun: true, Removed: []string{}, Schedule: api.Schedule{
		Name: request.Name, Directory: r.cfg.Directory.String(), ScheduleSettings: request.Settings, BackupOnly: true,
	}}
	err := r.CheckPlan(request.Settings)
	if err != nil {
		return out, err
	}
	plan := Plan{Name: request.Name, Settings: request.Settings, BackupOnly: true}
	out.RemovedBackups, out.LastBackupOf, err = r.Preview(ctx, plan, 0)
	if err != nil {
		out.Error = prose.Of(err)
	}
	return out, nil
}

// HasBackupOnly reports whether a schedule of that name applies here, and only makes backups.
func (r *Runner) HasBackupOnly(name string) bool {
	all, _ := r.Describe()
	return slices.ContainsFunc(all, func(s api.Schedule) bool { return s.Name == name })
}

// RunBackupOnly serves [api.ScheduleRun] for a schedule that makes backups but takes no snapshots. If there is a newer
// snapshot than the last backup's, it asks the schedule to back that snapshot up. It replies without waiting for the
// backup.
func (r *Runner) RunBackupOnly(ctx context.Context, request api.ScheduleRequest) (out api.ScheduleResult, err error) {
	o, err := r.current()
	if err != nil {
		return out, err
	}
	p, ok := o.plan(request.Name)
	if !ok || !p.BackupOnly {
		return out, fault.New(fault.NotFound, "there is no schedule %.100q", request.Name)
	}
	newest, snapshot := o.newest(p)
	if newest.Position == 0 {
		return out, r.noSnapshotError()
	}
	if err := r.CheckPlan(p.Settings); err != nil {
		return out, err
	}

	r.Wake()
	defer r.replanned.Notify()
	var due events.Instant // stays zero unless there is a newer snapshot to back up
	r.mu.Lock()
	out = api.ScheduleResult{Schedule: r.describePlan(o, p), DryRun: request.DryRun, Removed: []string{}}
	if s := o.series[p.Name]; s != nil && newest.newerThan(r.lastOf(p).moment) {
		out.Snapshot = snapshot.Name
		due = events.InstantOf(time.Now())
		if !request.DryRun {
			s.requested = due
		}
	}
	r.mu.Unlock()

	if request.DryRun {
		out.RemovedBackups, out.LastBackupOf, err = r.Preview(ctx, p, due)
		if err != nil {
			out.Error = prose.Of(err)
		}
	}
	return out, nil
}
