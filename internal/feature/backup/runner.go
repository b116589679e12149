package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/host/repair"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

const (
	// recordName is the file in a copy's folder that has its [record], as JSON.
	recordName = "backups"
	// endedMax is how many jobs stay listed after their end.
	endedMax = 16
	// beginTimeout is how long the request that starts a job waits for the repository, to report a wrong one at once.
	beginTimeout = 3 * time.Second
)

// Config describes the directory of a [Runner].
type Config struct {
	Directory events.DirectoryName
	// Site and Node are names. Writer identifies the directory at this site.
	Site, Node, Writer string
	SiteUUID           string
	Repositories       Repositories
	FS                 vfs.FS
	Folder             string // of the copy
	Log                *slog.Logger
	Emit               func(with string, what events.Lifecycle, detail string)
	// Busy reports whether guests use the node.
	Busy func() bool
	// Disks are those of the node's images and journals. It may be nil.
	Disks *diskspace.Disks
	// Wakeup is notified after the copy has changed, and at other times too.
	Wakeup *wait.Signal
}

// Copy is an open, complete copy of the directory.
type Copy struct {
	Store   *store.Store
	Repairs *repair.Repairer
	Primary *Primary // nil at a replica
	// SiteSchedules returns the schedules of the site that only back up the directory, by name.
	SiteSchedules func() map[string]events.TreeScheduleSet
}

// released tells a primary that a backup may no longer need a snapshot.
func (c Copy) released() {
	if c.Primary != nil {
		c.Primary.Released()
	}
}

// Runner runs the backups and restores of a directory at one node.
type Runner struct {
	cfg       Config
	changed   wait.Signal
	replanned wait.Signal
	saving    sync.Mutex // before mu; it orders the writes of the record

	mu      sync.Mutex
	loaded  bool
	opening *opening // nil while no copy is attached
	jobs    []*job   // oldest first
	last    map[origin]good
	// unprotected says, by schedule, since when it has had images but no backup.
	unprotected map[string]events.Instant
}

// origin is what makes backups: a schedule, or else the commands for a repository. One field is set.
type origin struct{ Schedule, Repo string }

// good is the last good backup of an origin.
type good struct {
	Repo     string `json:"repo"`
	Schedule string `json:"schedule,omitempty"`
	ID       string `json:"id"`
	moment
}

func (g good) origin() origin {
	if g.Schedule != "" {
		return origin{Schedule: g.Schedule}
	}
	return origin{Repo: g.Repo}
}

// setLast records a complete backup as the last good one of its origin. It needs the runner's lock.
func (r *Runner) setLast(repo string, b repo.Backup) {
	g := good{repo, b.Scheduled.Name, b.ID, moment{b.Position, b.Time, b.Scheduled.Due}}
	r.last[g.origin()] = g
}

// record is what a runner stores.
type record struct {
	Jobs []api.Job `json:"jobs"`
	Last []good    `json:"last"`
	// Unprotected is stored so that a restart does not put off a warning.
	Unprotected map[string]events.Instant `json:"unprotected,omitempty"`
}

// opening is the time for which a copy is attached.
type opening struct {
	Copy
	ctx          context.Context //nolint:containedctx // a job outlives the request that starts it
	running      sync.WaitGroup
	repositories Repositories
	series       map[string]*series // by the name of the plan; guarded by Runner.mu
}

// job is a backup or a restore. Only its goroutine changes api.Job, under the runner's lock.
type job struct {
	api.Job
	meter      *meter // nil once it has ended
	cancel     context.CancelCauseFunc
	cancelled  bool
	err        error // of its work; valid once ended is closed
	repository *Repository
	// prepared is closed when the job has its snapshot, begun when it has opened the repository too, and ended at its end.
	prepared, begun, ended chan struct{}
}

var (
	errJobRuns     = errors.New("has not ended")
	errCancelled   = errors.New("cancelled")
	errInterrupted = errors.New("it was interrupted when the directory was closed or its process ended; start it again")
)

// NewRunner returns a runner without a copy.
func NewRunner(cfg Config) *Runner {
	return &Runner{cfg: cfg, last: map[origin]good{}, unprotected: map[string]events.Instant{}}
}

// Attach lets jobs and the backups of schedules run on a copy until ctx ends or detach is called. detach waits for them.
func (r *Runner) Attach(ctx context.Context, c Copy) (detach func()) {
	r.load()
	ctx, cancel := context.WithCancel(ctx)
	o := &opening{Copy: c, ctx: ctx, series: map[string]*series{}, repositories: r.cfg.Repositories}
	r.mu.Lock()
	r.opening = o
	r.mu.Unlock()
	r.Wake()
	return func() {
		r.mu.Lock()
		r.opening = nil
		cancel() // under the lock, so that a series which finds no opening knows why
		r.mu.Unlock()
		o.running.Wait()
	}
}

// load reads the record once, and ends the jobs that an earlier process has left.
func (r *Runner) load() {
	if r.loaded { // only Attach uses it
		return
	}
	r.loaded = true
	var stored record
	data, err := vfs.ReadWhole(r.cfg.FS, filepath.Join(r.cfg.Folder, recordName))
	if err == nil {
		err = json.Unmarshal(data, &stored)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		r.cfg.Log.Warn("the backup jobs of this copy cannot be read, and are forgotten", "error", err)
	}
	var jobs []*job
	for _, j := range stored.Jobs {
		if j.Backup != nil || j.Type == events.JobClone {
			jobs = append(jobs, &job{Job: j})
		}
	}
	r.mu.Lock()
	r.jobs = slices.Clone(jobs)
	maps.Copy(r.unprotected, stored.Unprotected)
	for _, g := range stored.Last {
		r.last[g.origin()] = g
	}
	r.mu.Unlock()
	for _, j := range jobs {
		if j.Ending == "" {
			r.end(j, errInterrupted)
		}
	}
}

// save stores the record. Jobs do not depend on it, so a failure is only logged.
func (r *Runner) save() {
	r.saving.Lock()
	defer r.saving.Unlock()
	jobs, _ := r.Jobs()
	r.mu.Lock()
	last, unprotected := slices.Collect(maps.Values(r.last)), maps.Clone(r.unprotected)
	r.mu.Unlock()
	data, err := json.Marshal(record{jobs, last, unprotected})
	if err == nil {
		err = vfs.WriteWhole(r.cfg.FS, filepath.Join(r.cfg.Folder, recordName), data)
	}
	if err != nil {
		r.cfg.Log.Warn("the backup jobs of this copy cannot be recorded", "error", err)
	}
}

// Jobs returns the jobs, oldest first, and a channel that is closed when one changes its state.
func (r *Runner) Jobs() (all []api.Job, changed <-chan struct{}) {
	changed = r.changed.Watch()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, j := range r.jobs {
		if j.Ending == "" || time.Since(j.Ended.Time()) <= events.JobsKept {
			all = append(all, j.describe())
		}
	}
	return all, changed
}

// Open returns the jobs that have not ended.
func (r *Runner) Open() []api.Job {
	all, _ := r.Jobs()
	return slices.DeleteFunc(all, func(j api.Job) bool { return j.Ending != "" })
}

// describe needs the runner's lock.
func (j *job) describe() api.Job {
	out := j.Job
	if j.meter == nil {
		return out
	}
	j.meter.mu.Lock()
	defer j.meter.mu.Unlock()
	out.Cur, out.End, out.Bandwidth = j.meter.done, max(j.meter.total, j.meter.done+1), j.meter.bandwidth
	switch {
	case j.cancelled:
		out.State = events.JobIsAborting
	case j.meter.paused:
		out.State = events.JobIsPaused
	}
	return out
}

// Control executes a command on a job.
func (r *Runner) Control(id string, request api.JobVerbRequest) (api.Job, error) {
	defer r.changed.Notify()
	r.mu.Lock()
	defer r.mu.Unlock()
	i := slices.IndexFunc(r.jobs, func(j *job) bool { return j.ID == id })
	if i < 0 {
		return api.Job{}, fault.New(fault.NotFound, "%s has no job %s", r.cfg.Directory, id)
	}
	j := r.jobs[i]
	if err := j.describe().CheckVerb(request.Verb); err != nil {
		return api.Job{}, err
	}
	switch m := j.meter; {
	case m == nil: // it was loaded, and is about to be ended
	case request.Verb == events.JobCancel:
		j.cancelled = true
		j.cancel(errCancelled)
	case request.Verb == events.JobLimit:
		m.change(func() { m.bandwidth = request.Bandwidth })
	default:
		m.change(func() { m.paused = request.Verb == events.JobPause })
	}
	return j.describe(), nil
}

// work is the work of a job. Its own context ends with a cancel, and the opening's does not.
type work func(ctx context.Context, o *opening, j *job) error

// repository returns a repository of the node.
func (r *Runner) repository(name string) (*Repository, error) {
	if found := r.cfg.Repositories[name]; found != nil {
		return found, nil
	}
	return nil, fault.New(fault.NotFound, "node %s, which hosts %s, has no repository %.80q: give its `serve` --backup-repo NAME=FILE",
		r.cfg.Node, r.cfg.Directory, name)
}

// start starts a job.
func (r *Runner) start(described api.Job, m *meter, do work) (*job, error) {
	repository, err := r.repository(described.Backup.Repo)
	if err != nil {
		return nil, err
	}
	j := &job{
		Job: described, meter: m, repository: repository,
		prepared: make(chan struct{}), begun: make(chan struct{}), ended: make(chan struct{}),
	}
	j.Name, j.State, j.Created = r.cfg.Directory.String(), events.JobIsRunning, events.InstantOf(time.Now())
	if j.Type == events.JobBackup {
		do = r.withinSpace(do)
	}
	return j, r.launch(j, do)
}

// withinSpace gives a backup a [spaceGuard].
func (r *Runner) withinSpace(backUp work) work {
	return func(ctx context.Context, o *opening, j *job) error {
		if access, err := j.repository.readAccess(); err == nil { // or else the backup reports it
			j.meter.space = newSpaceGuard(ctx, r.cfg.Disks, access.Storage)
		}
		if j.meter.space != nil {
			defer j.meter.space.close()
		}
		return backUp(ctx, o, j)
	}
}

// awaitBegin describes a job when it is prepared, and has opened the repository or taken long to.
func (r *Runner) awaitBegin(ctx context.Context, j *job) api.Job {
	select {
	case <-j.prepared:
	case <-j.ended:
	case <-ctx.Done():
	}
	select {
	case <-j.begun:
	case <-j.ended:
	case <-ctx.Done():
	case <-time.After(beginTimeout):
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return j.describe()
}

func (r *Runner) closedError() error {
	return fault.New(fault.NotReady, "the copy of %s here is not open, or its first sync has not ended", r.cfg.Directory)
}

// conflicting returns an error if one of some jobs keeps a new one from running.
func conflicting(jobs []api.Job, kind events.JobType, repo string) error {
	for _, other := range jobs {
		if other.Ending == "" && other.Backup != nil && (kind != events.JobBackup || other.Type != events.JobBackup || other.Backup.Repo == repo) {
			return fault.New(fault.Busy, "job %s of %s with repository %s %w", other.Type, other.Name, other.Backup.Repo, errJobRuns)
		}
	}
	return nil
}

func (r *Runner) launch(j *job, do work) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	o := r.opening
	if o == nil {
		return r.closedError()
	}
	for _, other := range r.jobs {
		if j.Backup == nil { // see [Runner.Start]
			break
		}
		if err := conflicting([]api.Job{other.Job}, j.Type, j.Backup.Repo); err != nil {
			return err
		}
	}
	r.jobs = append(r.jobs, j)
	ctx, cancel := context.WithCancelCause(o.ctx)
	j.cancel = cancel
	o.running.Go(func() {
		defer close(j.ended)
		defer cancel(nil)
		r.save()
		r.cfg.Emit("", events.JobBegan, string(j.Type))
		err := do(ctx, o, j)
		switch {
		case err == nil || ctx.Err() == nil:
		case errors.Is(context.Cause(ctx), errCancelled):
			err = errCancelled
		default:
			err = errInterrupted
		}
		j.err = err
		r.end(j, err)
	})
	return nil
}

// setBackup changes the backup that a job describes.
func (r *Runner) setBackup(j *job, b *api.Backup) {
	r.mu.Lock()
	defer r.mu.Unlock()
	j.Backup = b
}

// end concludes a job, records it, and emits its events.
func (r *Runner) end(j *job, err error) {
	r.mu.Lock()
	j.Job, j.meter = conclude(j.describe(), err, time.Now()), nil
	ended := j.Job
	r.jobs = dropSurplus(r.jobs)
	r.mu.Unlock()
	r.save()
	r.changed.Notify()
	detail := fmt.Sprintf("%s: %s", ended.Ending, ended.Type)
	switch {
	case ended.Error != "":
		detail += ": " + ended.Error
	case ended.Type == events.JobBackup && len(ended.Backup.Omitted) > 0:
		detail += fmt.Sprintf(": without %.200s", strings.Join(ended.Backup.Omitted, ", "))
	}
	r.cfg.Emit("", events.JobEnded, detail)
	if ended.Error != "" && ended.Type == events.JobBackup {
		r.cfg.Emit(ended.Backup.Repo, events.BackupFailed, ended.Error)
	}
}

// dropSurplus drops the job that has ended first, if more than [endedMax] have ended. The one that has begun first may
// have just ended, and a command may be waiting for it.
func dropSurplus(jobs []*job) []*job {
	ended := slices.DeleteFunc(slices.Clone(jobs), func(j *job) bool { return j.Ending == "" })
	if len(ended) <= endedMax {
		return jobs
	}
	first := slices.MinFunc(ended, func(a, b *job) int { return cmp.Compare(a.Ended, b.Ended) })
	return slices.DeleteFunc(jobs, func(j *job) bool { return j == first })
}

// conclude returns a job as it is after its work has returned err.
func conclude(j api.Job, err error, now time.Time) api.Job {
	j.State, j.Ended = events.JobIsConcluded, events.InstantOf(now)
	switch {
	case err == nil:
		j.Ending, j.End = events.JobCompleted, max(j.Cur, 1)
		j.Cur = j.End
	case errors.Is(err, errCancelled):
		j.Ending = events.JobCancelled
	default:
		j.Ending, j.Error, j.Code = events.JobFailed, err.Error(), fault.CodeOf(err)
	}
	return j
}
