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
	"tidemark/internal/base/prose"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/host/ages"
	"tidemark/internal/host/repair"
	"tidemark/internal/job"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/store"
)

const (
	// recordName is the file in a copy's folder that has its [record], as JSON.
	recordName = "backups"
	// beginTimeout is how long the request that starts a job waits for the repository, to report a wrong one at once.
	beginTimeout = 3 * time.Second
)

// Config describes the directory of a [Runner].
type Config struct {
	Directory events.DirectoryName
	// Site and Node are names. Writer identifies the directory at this site.
	Site, Node, Writer string
	SiteUUID           string
	Repositories       *Repositories
	FS                 vfs.FS
	Folder             string // of the copy
	Log                *slog.Logger
	Emit               func(with string, what events.Lifecycle, detail string)
	Load               *job.Load
	// Disks are those of the node's images and journals. It may be nil.
	Disks *diskspace.Disks
	// Wakeup is notified after the copy has changed, and at other times too.
	Wakeup *wait.Signal
}

// Copy is an open, complete copy of the directory.
type Copy struct {
	Store   *store.Store
	Repairs *repair.Repairer
	Journal Journal
	Ages    *ages.Counter
	Primary *Primary // nil at a replica
	Replica *Replica // nil at a primary
	// SiteSchedules returns the schedules of the site that only back up the directory, by name.
	SiteSchedules func() map[string]events.TreeScheduleSet
}

// Replica is what a backup must know of a copy that follows a primary.
type Replica struct {
	Lag     func() api.Lag
	Delay   func() time.Duration // the lag that is wanted
	Primary func() hints.Place
}

func (c *Copy) lag() api.Lag {
	if c.Replica == nil {
		return api.Lag{}
	}
	return c.Replica.Lag()
}

// Journal is what a shipper needs of the copy's journal; see [host.JournalHolds].
type Journal interface {
	Hold(name string, after events.Position)
	Release(name string)
	ReadAfter(ctx context.Context, mark events.Mark, applied events.Position, each func(events.JournalMessage) error) error
}

// end returns the position up to which a continuous backup should reach.
func (c Copy) end() events.Position {
	if c.Primary != nil {
		return c.Primary.Logged()
	}
	return c.Store.Applied().Position
}

// released tells a primary that a backup may no longer need a snapshot.
func (c Copy) released() {
	if c.Primary != nil {
		c.Primary.Released()
	}
}

// Runner runs the backups and restores of a directory at one node.
type Runner struct {
	// Jobs has them, and takes other jobs too. The runner attaches it, and records all its jobs.
	Jobs *job.Runner

	cfg       Config
	replanned wait.Signal
	saving    sync.Mutex // before mu; it orders the writes of the record

	mu      sync.Mutex // before the lock of Jobs
	loaded  bool
	opening *opening // nil while no copy is attached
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
	g := good{
		Repo: repo, Schedule: b.Scheduled.Name, ID: b.ID,
		Position: b.Position, Time: b.Time, Due: b.Scheduled.Due, OutdatedFor: b.Scheduled.OutdatedFor,
	}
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
	repositories *Repositories
	series       map[string]*series  // by the name of the plan; guarded by Runner.mu
	shippers     map[string]*shipper // likewise
}

// task is a running backup or restore.
type task struct {
	*job.Run
	repository *Repository
	// prepared is closed when the job has its snapshot, and begun when it has opened the repository too.
	prepared, begun chan struct{}
}

var errJobRuns = errors.New("has not ended")

// NewRunner returns a runner without a copy.
func NewRunner(cfg Config) *Runner {
	r := &Runner{cfg: cfg, last: map[origin]good{}, unprotected: map[string]events.Instant{}}
	r.Jobs = job.NewRunner(cfg.Directory, r.recordJob)
	return r
}

// Attach lets jobs and the backups of schedules run on a copy until ctx ends or detach is called. detach waits for them.
func (r *Runner) Attach(ctx context.Context, c Copy) (detach func()) {
	r.load()
	ctx, cancel := context.WithCancel(ctx)
	detachJobs := r.Jobs.Attach(ctx)
	o := &opening{Copy: c, ctx: ctx, series: map[string]*series{}, repositories: r.cfg.Repositories}
	r.mu.Lock()
	r.opening = o
	r.mu.Unlock()
	r.Wake()
	return func() {
		r.mu.Lock()
		r.opening = nil
		// Cancel under the lock. A schedule's worker that finds r.opening nil then also sees that its context has ended.
		cancel()
		r.mu.Unlock()
		detachJobs()
		o.running.Wait()
	}
}

// load reads the runner's file of jobs and last backups, at the first call only. Jobs that an earlier process has left
// unfinished are recorded as ended.
func (r *Runner) load() {
	if r.loaded { // it needs no lock, because only Attach calls load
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

	r.mu.Lock()
	maps.Copy(r.unprotected, stored.Unprotected)
	for _, g := range stored.Last {
		r.last[g.origin()] = g
	}
	r.mu.Unlock()
	// Only backups, restores and clones are recovered.
	isOther := func(j api.Job) bool { return j.Backup == nil && j.Type != events.JobClone }
	r.Jobs.Recover(slices.DeleteFunc(stored.Jobs, isOther))
}

// save writes the jobs and the last backups to the runner's file. Running jobs do not depend on the file, so a failure
// is only logged.
func (r *Runner) save() {
	r.saving.Lock()
	defer r.saving.Unlock()
	jobs, _ := r.Jobs.All()
	r.mu.Lock()
	last := slices.Collect(maps.Values(r.last))
	unprotected := maps.Clone(r.unprotected)
	r.mu.Unlock()
	data, err := json.Marshal(record{Jobs: jobs, Last: last, Unprotected: unprotected})
	if err == nil {
		err = vfs.WriteWhole(r.cfg.FS, filepath.Join(r.cfg.Folder, recordName), data)
	}
	if err != nil {
		r.cfg.Log.Warn("the backup jobs of this copy cannot be recorded", "error", err)
	}
}

// work is the work of a job. ctx ends when the job is cancelled, and the opening's context outlasts that.
type work func(ctx context.Context, o *opening, j *task) error

// repository returns a repository of the node, and looks in the node's files for one that is new.
func (r *Runner) repository(name string) (*Repository, error) {
	if r.cfg.Repositories.get(name) == nil {
		r.cfg.Repositories.Reload()
	}
	return r.knownRepository(name)
}

var errUnknownRepository = errors.New("has no repository")

// knownRepository returns the named repository if the node has loaded it, and else an error with a remedy. Unlike
// [Runner.repository], it does not reread the node's files, because a status must not wait for a file.
func (r *Runner) knownRepository(name string) (*Repository, error) {
	if found := r.cfg.Repositories.get(name); found != nil {
		return found, nil
	}
	remedy := cmp.Or(prose.Plain(r.cfg.Repositories.problem(name)), hints.AddRepository(name))
	return nil, fault.New(fault.NotFound, "node %s, which hosts %s, %w %.80q: %s",
		r.cfg.Node, r.cfg.Directory, errUnknownRepository, name, remedy)
}

// start starts a backup or restore job that runs do. It fails if the repository is unknown, the copy is closed, or a
// conflicting job runs. The job slows down while busy reports that guests use the node. busy may be nil.
func (r *Runner) start(described api.Job, busy func() bool, do work) (*task, error) {
	repository, err := r.repository(described.Backup.Repo)
	if err != nil {
		return nil, err
	}
	r.mu.Lock() // so that no conflicting job starts meanwhile
	defer r.mu.Unlock()
	o := r.opening
	if o == nil {
		return nil, job.ClosedError(r.cfg.Directory)
	}
	if err := conflicting(r.Jobs.Open(), described.Type, described.Backup.Repo); err != nil {
		return nil, err
	}

	described.Name = r.cfg.Directory.String()
	prepared := make(chan struct{})
	begun := make(chan struct{})
	taskOf := func(run *job.Run) *task {
		return &task{Run: run, repository: repository, prepared: prepared, begun: begun}
	}
	run, err := r.Jobs.Start(described, yieldingWhile(busy), func(ctx, _ context.Context, run *job.Run) error {
		return do(ctx, o, taskOf(run))
	})
	return taskOf(run), err
}

// awaitBegin waits until a job is prepared, and then for at most [beginTimeout] until it has opened the repository. It
// returns the job's description.
func (j *task) awaitBegin(ctx context.Context) api.Job {
	select {
	case <-j.prepared:
	case <-j.Ended():
	case <-ctx.Done():
	}
	select {
	case <-j.begun:
	case <-j.Ended():
	case <-ctx.Done():
	case <-time.After(beginTimeout):
	}
	return j.Describe()
}

// conflicting returns an error if an unfinished job among jobs prevents a new job of the given kind on the repository
// repo. Among backups and restores, only backups to different repositories may run side by side.
func conflicting(jobs []api.Job, kind events.JobType, repo string) error {
	for _, other := range jobs {
		if other.Ending != "" || other.Backup == nil {
			continue
		}
		bothBackups := kind == events.JobBackup && other.Type == events.JobBackup
		if !bothBackups || other.Backup.Repo == repo {
			return fault.New(fault.Busy, "job %s of %s with repository %s %w", other.Type, other.Name, other.Backup.Repo, errJobRuns)
		}
	}
	return nil
}

// setBackup changes the backup that the job describes.
func (j *task) setBackup(b *api.Backup) { j.Update(func(described *api.Job) { described.Backup = b }) }

// recordJob stores the record after a job has begun or ended, and emits its events.
func (r *Runner) recordJob(j api.Job) {
	r.save()
	if j.Ending == "" {
		r.cfg.Emit("", events.JobBegan, string(j.Type))
		return
	}
	detail := fmt.Sprintf("%s: %s", j.Ending, j.Type)
	switch {
	case j.Error != "":
		detail += ": " + j.Error.String()
	case j.Type == events.JobBackup && len(j.Backup.Omitted) > 0:
		detail += fmt.Sprintf(": without %.200s", strings.Join(j.Backup.Omitted, ", "))
	}
	r.cfg.Emit("", events.JobEnded, detail)
	if j.Error != "" && j.Type == events.JobBackup {
		r.cfg.Emit(j.Backup.Repo, events.BackupFailed, j.Error.String())
	}
}
