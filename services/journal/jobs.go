package journal

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// jobs carries out the jobs of a directory's journal during one life. All that it knows of them is what the replica
// has applied, so a new life, at any site, goes on as this one would have. Each job has a worker (jobwork.go);
// verbs are entries, which the worker sees like anybody else.
type jobs struct {
	cfg     jobsConfig
	replica *store.Store
	dir     *host.Directory

	// starting is the job that is being created: it keeps sessions out before the replica shows it.
	starting atomic.Pointer[store.Job]

	mu      sync.Mutex
	workers map[events.Position]*worker
}

// jobsConfig is what a [Manager] needs from an open directory.
type jobsConfig struct {
	Copy     *host.Copy
	Catalog  host.Catalog
	Writer   *writer
	Ops      *operations
	Checks   *objections
	Sessions *sessions
	Local    LocalImages
	// BeforeOperation is [ops.Hooks.Before]. An active commit uses it to recall the leases on its image.
	BeforeOperation func(context.Context, operation) (after func(), err error)
}

// newJobs returns a manager that starts no worker until [Manager.Run] runs.
func newJobs(cfg jobsConfig) *jobs {
	return &jobs{cfg: cfg, replica: cfg.Copy.Replica, dir: cfg.Copy.Dir, workers: map[events.Position]*worker{}}
}

// served answers for the directory's jobs.
func (js *jobs) served() host.Jobs {
	return host.Jobs{Catalog: js.cfg.Catalog, Others: js.dir.CopyJobs, Say: js.say, Progress: js.progress}
}

// run gives each job that is open a worker, and tells listeners what happens to jobs, until ctx ends.
func (js *jobs) run(ctx context.Context) error {
	var working sync.WaitGroup
	defer working.Wait()
	if _, err := js.dir.CopyJobs(ctx); err != nil && ctx.Err() == nil { // the next list tries again
		js.dir.Log.Warn("a job that the promotion may have cut off is not ended yet", "error", err)
	}
	herald := newJobHerald(js.dir, js.replica)
	for {
		all, changed := js.replica.Jobs().All()
		herald.tell(all)
		js.mu.Lock()
		for _, job := range all {
			switch {
			case !job.Open():
				delete(js.workers, job.ID())
			case js.workers[job.ID()] == nil:
				w := &worker{jobs: js, id: job.ID()}
				js.workers[job.ID()] = w
				working.Go(func() { w.run(ctx) })
			}
		}
		js.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			all, _ = js.replica.Jobs().All()
			herald.tell(all) // a client may have been told already
			return nil
		}
	}
}

func (js *jobs) progress(id events.Position) (done, left uint64, ok bool) {
	js.mu.Lock()
	defer js.mu.Unlock()
	if w := js.workers[id]; w != nil {
		return w.meter.read()
	}
	return 0, 0, false
}

// create logs a job. intend is called in its turn, and its job is refused while another one is about its images,
// or while admit, which is called when no further session can be opened against it, has an error.
func (js *jobs) create(ctx context.Context, isolation isolation, intend func() (store.Job, error), admit func() error) (api.Job, error) {
	if err := js.dir.Understood(events.RevisionJobs, "jobs"); err != nil {
		return api.Job{}, err
	}
	out, err := js.cfg.Ops.run(ctx, operation{
		isolation: isolation, ofJob: true,
		intend: func() (events.Event, error) {
			job, err := intend()
			if err != nil {
				return nil, err
			}
			js.starting.Store(&job)
			return job.Intent, admit()
		},
		ended: func() { js.starting.Store(nil) },
	})
	if err != nil {
		return api.Job{}, err
	}
	return js.describe(out.position)
}

// vacant refuses a new job while another is about one of its images, or about all if it names none.
func (js *jobs) vacant(what events.JobType, images ...events.ImageID) error {
	other, ok := js.replica.Jobs().Find(func(j store.Job) bool {
		about := len(images) == 0
		for _, image := range images {
			about = about || j.About(image)
		}
		return j.Open() && about
	})
	if ok {
		return js.served().Describe(other).Refuse(string(what))
	}
	return nil
}

func (js *jobs) describe(id events.Position) (api.Job, error) {
	job, ok := js.replica.Jobs().Get(id)
	if !ok {
		return api.Job{}, fault.New(fault.NotFound, "there is no job %v", id)
	}
	return js.served().Describe(job), nil
}

// engaged returns the job that keeps writers from an image, if there is one. A restore keeps readers away, too.
func (js *jobs) engaged(image events.ImageID) (store.Job, bool) {
	keeps := func(j store.Job) bool { return j.Restores() || j.Open() && j.Ending == "" && j.Parent == image }
	if job := js.starting.Load(); job != nil && keeps(*job) { // first: it is forgotten only when the replica shows it
		return *job, true
	}
	return js.replica.Jobs().Find(keeps)
}

// Blocks reports whether a job keeps writers from an image.
func (js *jobs) Blocks(image events.ImageID) bool {
	_, ok := js.engaged(image)
	return ok
}

// admit refuses a session that a job keeps from an image.
func (js *jobs) admit(image events.ImageID, readOnly bool) error {
	if job, ok := js.engaged(image); ok && (job.Restores() || !readOnly) {
		return js.served().Describe(job).Refuse("a client")
	}
	return nil
}

// turn logs the entry that intend makes of a job as it is in its turn.
func (js *jobs) turn(ctx context.Context, id events.Position, isolation isolation, intend func(store.Job) (events.Event, error)) error {
	_, err := js.cfg.Ops.run(ctx, operation{isolation: isolation, ofJob: true, frees: true, intend: func() (events.Event, error) {
		job, ok := js.replica.Jobs().Get(id)
		if !ok {
			return nil, fault.New(fault.NotFound, "there is no job %v", id)
		}
		return intend(job)
	}})
	return err
}

// say carries out a verb.
func (js *jobs) say(ctx context.Context, asked api.Job, r api.JobVerbRequest) (api.Job, error) {
	job, ok := js.replica.Jobs().Find(func(j store.Job) bool { return j.ID().String() == asked.ID })
	if !ok {
		return api.Job{}, asked.Refuse(string(r.Verb)) // one of this copy, from when it followed
	}
	isolation := sharing
	if job.Intent.Type == events.JobActiveCommit && (r.Verb == events.JobPivot || r.Verb == events.JobCancel) {
		isolation = excluding // the parent is to show no write that comes later
	}
	err := js.turn(ctx, job.ID(), isolation, func(job store.Job) (events.Event, error) {
		if err := js.served().Describe(job).Take(r.Verb); err != nil {
			return nil, err
		}
		if r.Verb == events.JobPivot {
			return js.pivot(job), nil
		}
		return answer(job, r), nil
	})
	if err != nil {
		return api.Job{}, err
	}
	return js.describe(job.ID())
}

// answer decides what a verb other than pivot makes of a job that takes it.
func answer(job store.Job, r api.JobVerbRequest) events.Event {
	changed := events.JobChanged{Job: job.ID(), Paused: r.Verb == events.JobPause, Bandwidth: job.Intent.Bandwidth}
	switch {
	case r.Verb == events.JobLimit:
		changed.Paused, changed.Bandwidth, changed.Code, changed.Error = job.Paused, r.Bandwidth, string(job.Code), job.Error
	case r.Verb != events.JobCancel:
	case !job.Mirrors():
		return events.JobDecided{Job: job.ID(), Ending: events.JobCancelled}
	case r.Force:
		return events.JobDecided{Job: job.ID(), Ending: events.JobAbandoned}
	default:
		return events.JobDecided{Job: job.ID(), Ending: events.JobStopped}
	}
	return changed
}

// pivot decides an active commit for the clone. The snapshot that it stood on goes if that was asked for, and if
// neither another clone nor a client needs it.
func (js *jobs) pivot(job store.Job) events.Event {
	plain := events.JobDecided{Job: job.ID(), Ending: events.JobPivoted}
	clone, ok := js.replica.Image(job.Intent.Image)
	if !ok || !job.Intent.Delete {
		return plain
	}
	_, origin, _ := clone.Parent()
	removing := plain
	removing.Remove = []events.SnapshotID{origin}
	if _, err := js.replica.Check(removing); errors.Join(err, js.cfg.Checks.unused(events.SnapshotRemoved{Snapshot: origin})) != nil {
		return plain
	}
	return removing
}
