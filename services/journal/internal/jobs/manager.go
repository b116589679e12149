// Package jobs runs a directory's long operations at its owner: commit, active commit, flatten and restore.
//
// Every step of a job is an operation (package ops). Creating a job journals JobCreated. A verb, which is an operator's
// command such as pause or cancel, journals JobChanged or JobDecided. The job's worker does the work of each state at
// the job's bandwidth, and journals JobBecameReady, JobDecided and JobConcluded. It reads its job from the store, never
// from a request, so the next opening, at any site, continues the job without a recovery step. A job is open until it
// is concluded. The states and verbs are defined in package events.
package jobs

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/history"
	"tidemark/internal/host"
	"tidemark/internal/job"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/ops"
	"tidemark/services/journal/internal/writer"
)

// Manager runs the jobs of a directory while it is open. Each open job has a worker. Operators' verbs are logged as
// entries, which the worker sees once they are applied.
type Manager struct {
	cfg   Config
	store *store.Store
	dir   *host.Directory

	// starting is the job that is being created. It blocks sessions before the store shows it.
	starting atomic.Pointer[store.Job]

	mu      sync.Mutex
	workers map[events.Position]*worker
}

// Config is what a [Manager] needs from an open directory.
type Config struct {
	Copy     *host.Copy
	Catalog  host.Catalog
	History  *history.Manager
	Writer   *writer.Writer
	Ops      *ops.Runner
	Checks   *ops.Checks
	Sessions *ops.Sessions
	Local    ops.LocalImages
	// BeforeOperation is [ops.Hooks.Before]. An active commit uses it to recall the leases on its image.
	BeforeOperation func(context.Context, ops.Operation) (after func(), err error)
}

// NewManager returns a manager that starts no worker until [Manager.Run] runs.
func NewManager(cfg Config) *Manager {
	return &Manager{cfg: cfg, store: cfg.Copy.Store, dir: cfg.Copy.Dir, workers: map[events.Position]*worker{}}
}

// Table returns the table of the manager's jobs and those of other sources.
func (m *Manager) Table(others ...job.Source) job.Table {
	return job.Table{ID: m.dir.ID, Name: m.dir.Name, Sources: append([]job.Source{m.API()}, others...)}
}

// API describes and controls the manager's jobs.
func (m *Manager) API() host.Jobs {
	return host.Jobs{Catalog: m.cfg.Catalog, OfCopy: m.dir.CopyJobs, Execute: m.applyVerb, Progress: m.progress}
}

// Run starts a worker for each open job, and publishes the jobs' lifecycle events, until ctx ends.
func (m *Manager) Run(ctx context.Context) error {
	var working sync.WaitGroup
	defer working.Wait()
	// CopyJobs is called for its side effect: it records the end of a sync or verification that the promotion has
	// interrupted. If that fails, the next listing of jobs tries again.
	if _, err := m.dir.CopyJobs(ctx); err != nil && ctx.Err() == nil {
		m.dir.Log.Warn("a job that the promotion may have interrupted could not be ended yet", "error", err)
	}

	publisher := newEventPublisher(m.dir, m.store)
	for {
		all, changed := m.store.Jobs().All()
		publisher.publish(all)
		m.mu.Lock()
		for _, job := range all {
			switch {
			case !job.Open():
				delete(m.workers, job.ID())
			case m.workers[job.ID()] == nil:
				w := &worker{Manager: m, id: job.ID()}
				w.meter = w.newMeter()
				m.workers[job.ID()] = w
				working.Go(func() { w.run(ctx) })
			}
		}
		m.mu.Unlock()
		if !wait.Receive(ctx, changed) {
			all, _ = m.store.Jobs().All()
			// ctx has ended. A client may already have seen a job's latest step, so that step still gets its event.
			publisher.publish(all)
			return nil
		}
	}
}

// progress returns the bytes that a job has done and has left. ok is false until its worker has measured them.
func (m *Manager) progress(id events.Position) (done, left uint64, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if w := m.workers[id]; w != nil && w.measured.Load() {
		done, left = w.meter.Progress()
		return done, left, true
	}
	return 0, 0, false
}

// create journals a new job, and returns its description. Under the operation lock, it first calls intend, which
// returns the job. From then on, new sessions that conflict with the job are refused. It then calls admit, which checks
// that no existing session conflicts. An error from either function refuses the job.
func (m *Manager) create(
	ctx context.Context, isolation ops.Isolation, intend func() (store.Job, error), admit func() error,
) (api.Job, error) {
	out, err := m.cfg.Ops.Run(ctx, ops.Operation{
		Isolation: isolation, OfJob: true,
		Intend: func() (events.Event, error) {
			job, err := intend()
			if err != nil {
				return nil, err
			}
			m.starting.Store(&job)
			return job.Intent, admit()
		},
		OnEnd: func() { m.starting.Store(nil) },
	})
	if err != nil {
		return api.Job{}, err
	}
	return m.describe(out.Position)
}

// CheckNoJob returns an error that names action if an open job involves one of the images. Without images, any open job
// counts.
func (m *Manager) CheckNoJob(action events.JobType, images ...events.ImageID) error {
	other, ok := m.store.Jobs().Find(func(j store.Job) bool {
		involved := len(images) == 0 || slices.ContainsFunc(images, j.Involves)
		return j.Open() && involved
	})
	if ok {
		return m.API().Describe(other).Refuse(string(action))
	}
	return nil
}

func (m *Manager) describe(id events.Position) (api.Job, error) {
	job, ok := m.store.Jobs().Get(id)
	if !ok {
		return api.Job{}, fault.New(fault.NotFound, "there is no job %v", id)
	}
	return m.API().Describe(job), nil
}

// blockingJob returns the job that keeps writers from an image, if there is one. A restore blocks readers too.
func (m *Manager) blockingJob(image events.ImageID) (store.Job, bool) {
	blocks := func(j store.Job) bool {
		commitsIntoImage := j.Open() && j.Ending == "" && j.Parent == image
		return j.Restores() || commitsIntoImage
	}
	// m.starting is cleared only once the store shows the job. So look there first, or a job could be missed in both.
	if job := m.starting.Load(); job != nil && blocks(*job) {
		return *job, true
	}
	return m.store.Jobs().Find(blocks)
}

// Blocks reports whether a job keeps writers from an image.
func (m *Manager) Blocks(image events.ImageID) bool {
	_, ok := m.blockingJob(image)
	return ok
}

// AdmitSession refuses a session on an image that a job blocks.
func (m *Manager) AdmitSession(image events.ImageID, readOnly bool) error {
	if job, ok := m.blockingJob(image); ok && (job.Restores() || !readOnly) {
		return m.API().Describe(job).Refuse("a client")
	}
	return nil
}

// logStep calls intend with the job's current state under the operation lock, and journals the event that it returns.
func (m *Manager) logStep(
	ctx context.Context, id events.Position, isolation ops.Isolation, intend func(store.Job) (events.Event, error),
) error {
	_, err := m.cfg.Ops.Run(ctx, ops.Operation{Isolation: isolation, OfJob: true, Frees: true, Intend: func() (events.Event, error) {
		job, ok := m.store.Jobs().Get(id)
		if !ok {
			return nil, fault.New(fault.NotFound, "there is no job %v", id)
		}
		return intend(job)
	}})
	return err
}

// applyVerb executes an operator's command for the job shown, such as pause or cancel, and returns the job's new
// description.
func (m *Manager) applyVerb(ctx context.Context, shown api.Job, r api.JobVerbRequest) (api.Job, error) {
	job, ok := m.store.Jobs().Find(func(j store.Job) bool { return j.ID().String() == shown.ID })
	if !ok {
		return api.Job{}, shown.Refuse(string(r.Verb)) // a job that only this copy ran, while it was a replica
	}
	isolation := ops.Shared
	if job.Intent.Type == events.JobActiveCommit && (r.Verb == events.JobPivot || r.Verb == events.JobCancel) {
		isolation = ops.Exclusive // no later write may reach the parent
	}
	err := m.logStep(ctx, job.ID(), isolation, func(job store.Job) (events.Event, error) {
		if err := m.API().Describe(job).CheckVerb(r.Verb); err != nil {
			return nil, err
		}
		if r.Verb == events.JobPivot {
			return m.pivotEvent(job), nil
		}
		return verbEvent(job, r), nil
	})
	if err != nil {
		return api.Job{}, err
	}
	return m.describe(job.ID())
}

// verbEvent returns the event to journal for an operator's command other than pivot. The caller has checked that the
// job accepts the command.
//
// A cancel normally leaves the images with the content that they would have without the job, so a restore is undone.
// The exception is an active commit (of a clone into its parent image) that is already ready. The parent then keeps the
// clone's content as of the cancel or, with r.Force, as of the moment when the job became ready.
func verbEvent(job store.Job, r api.JobVerbRequest) events.Event {
	if r.Verb == events.JobCancel {
		switch {
		case !job.ServesParentReads():
			return events.JobDecided{Job: job.ID(), Ending: events.JobCancelled}
		case r.Force:
			return events.JobDecided{Job: job.ID(), Ending: events.JobAbandoned}
		default:
			return events.JobDecided{Job: job.ID(), Ending: events.JobStopped}
		}
	}

	changed := events.JobChanged{Job: job.ID(), Paused: r.Verb == events.JobPause, Bandwidth: job.Intent.Bandwidth}
	if r.Verb == events.JobLimit { // only the bandwidth changes
		changed.Paused = job.Paused
		changed.Bandwidth = r.Bandwidth
		changed.Code = string(job.Code)
		changed.Error = job.Error
	}
	return changed
}

// pivotEvent returns the event that ends an active commit, the commit of a clone into its parent image, with a pivot.
// If the job was started with --delete, the event also removes the snapshot from which the clone was made, unless
// another clone or a client still needs that snapshot.
func (m *Manager) pivotEvent(job store.Job) events.Event {
	plain := events.JobDecided{Job: job.ID(), Ending: events.JobPivoted}
	clone, ok := m.store.Image(job.Intent.Image)
	if !ok || !job.Intent.Delete {
		return plain
	}

	_, origin, _ := clone.Parent()
	removing := plain
	removing.Remove = []events.SnapshotID{origin}
	_, storeErr := m.store.Check(removing)
	useErr := m.cfg.Checks.NotInUse(events.SnapshotRemoved{Snapshot: origin})
	if storeErr != nil || useErr != nil {
		return plain
	}
	return removing
}

// eventPublisher publishes one lifecycle event for each step of a job that this site has logged.
type eventPublisher struct {
	dir       *host.Directory
	site      uint16
	published map[events.Position]bool // nil before the first call
}

func newEventPublisher(dir *host.Directory, r *store.Store) *eventPublisher {
	return &eventPublisher{dir: dir, site: r.Applied().Position.Tag().Site()}
}

// publish publishes a lifecycle event for each step of the jobs that this site has logged and that p has not published
// yet. An earlier opening may have died before it could publish its last steps, so the first call publishes the steps
// of each image's latest job again. The stream of events drops the duplicates.
func (p *eventPublisher) publish(all []store.Job) {
	lastOfImage := map[string]events.Position{}
	for _, job := range all {
		lastOfImage[job.Name] = job.ID()
	}
	firstCall := p.published == nil

	published := make(map[events.Position]bool, len(p.published))
	for _, job := range all {
		publish := func(what events.Lifecycle, step store.JobTransition, detail ...string) {
			fresh := !p.published[step.Position] && (!firstCall || lastOfImage[job.Name] == job.ID())
			loggedHere := step != (store.JobTransition{}) && step.Position.Tag().Site() == p.site
			if fresh && loggedHere {
				text := strings.TrimSuffix(strings.Join(detail, ": "), ": ") // the last detail may be empty
				p.dir.EmitOnce(job.Name, what, events.Mark{Position: step.Position, Time: step.Time}, step.Time, text)
			}
			published[step.Position] = true
		}
		publish(events.JobBegan, job.Created, string(job.Intent.Type))
		publish(events.JobReady, job.Ready, string(job.Intent.Type))
		publish(events.JobHitError, job.Stopped, string(job.Intent.Type), job.Error)
		publish(events.JobEnded, job.Concluded, string(job.Ending), string(job.Intent.Type), job.Error)
	}
	p.published = published
}

// PublishEvents publishes the lifecycle events of the jobs of a copy that has no running [Manager].
func PublishEvents(c *host.Copy) {
	all, _ := c.Store.Jobs().All()
	newEventPublisher(c.Dir, c.Store).publish(all)
}
