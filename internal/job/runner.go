package job

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
)

// endedMax is how many jobs of a [Runner] stay listed after their end.
const endedMax = 16

var (
	// ErrCancelled is the error of a job that the operator has cancelled.
	ErrCancelled   = errors.New("cancelled")
	errInterrupted = errors.New("it was interrupted when the directory was closed or its process ended; start it again")
)

// Runner runs the jobs of a directory that end with the opening of its copy. It outlives the openings, so that a job
// stays listed between them. It is a [Source].
type Runner struct {
	directory events.DirectoryName
	record    func(api.Job)
	changed   wait.Signal
	running   sync.WaitGroup

	mu      sync.Mutex
	opening context.Context //nolint:containedctx // a job outlives the request that starts it; nil while detached
	runs    []*Run          // oldest first
}

// Run is a job of a [Runner].
type Run struct {
	Meter *Meter

	runner *Runner
	cancel context.CancelCauseFunc
	ended  chan struct{}
	err    error   // valid once ended is closed
	job    api.Job // guarded by runner.mu
}

// NewRunner returns a detached runner. It calls record, without a lock, when a job has begun and when it has ended.
func NewRunner(directory events.DirectoryName, record func(api.Job)) *Runner {
	return &Runner{directory: directory, record: record}
}

// Recover adds the jobs that an earlier process has recorded to the runner's list. A job without a recorded end was
// interrupted, so Recover records it as failed. Call Recover before the first [Runner.Attach].
func (r *Runner) Recover(recorded []api.Job) {
	var interrupted []api.Job
	r.mu.Lock()
	for _, j := range recorded {
		if j.Ending == "" {
			j = conclude(j, errInterrupted, time.Now())
			interrupted = append(interrupted, j)
		}
		r.runs = dropSurplus(append(r.runs, &Run{runner: r, job: j}))
	}
	r.mu.Unlock()
	for _, j := range interrupted {
		r.record(j)
	}
}

// Attach lets jobs run until ctx ends or detach is called. detach waits for them.
func (r *Runner) Attach(ctx context.Context) (detach func()) {
	ctx, cancel := context.WithCancel(ctx)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.opening = ctx
	return func() {
		r.mu.Lock()
		r.opening = nil
		r.mu.Unlock()
		cancel()
		r.running.Wait()
	}
}

// ClosedError is the error of a request that needs an open, complete copy of a directory.
func ClosedError(directory events.DirectoryName) error {
	return fault.New(fault.NotReady, "the copy of %s here is not open, or its first sync has not ended", directory)
}

// Start runs do in the background as a job, which is listed as described and limited to described.Bandwidth. Start
// fails if the directory's copy is not open. do gets two contexts, which both end when the copy closes. The operator's
// cancel ends only the first context.
func (r *Runner) Start(described api.Job, rule Rule, do func(ctx, opening context.Context, run *Run) error) (*Run, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	opening := r.opening
	if opening == nil {
		return nil, ClosedError(r.directory)
	}
	described.State = events.JobIsRunning
	described.Created = events.InstantOf(time.Now())
	ctx, cancel := context.WithCancelCause(opening)
	run := &Run{runner: r, cancel: cancel, ended: make(chan struct{}), job: described}
	run.Meter = NewMeter(rule, run.limit)
	r.runs = append(r.runs, run)
	r.running.Go(func() {
		defer cancel(nil)
		r.record(described)
		err := do(ctx, opening, run)
		switch {
		case err == nil || ctx.Err() == nil: // the job has ended by itself
		case errors.Is(context.Cause(ctx), ErrCancelled):
			err = ErrCancelled
		default:
			err = errInterrupted
		}
		r.end(run, err)
	})
	return run, nil
}

// end concludes a job whose work has returned err, and records that before it wakes the job's waiters.
func (r *Runner) end(run *Run, err error) {
	r.mu.Lock()
	run.job = conclude(run.describe(), err, time.Now())
	run.err = err
	r.runs = dropSurplus(r.runs)
	r.mu.Unlock()
	r.record(run.Describe())
	r.changed.Notify()
	close(run.ended)
}

// dropSurplus removes the job with the earliest end from jobs, if more than [endedMax] jobs have ended. It does not
// choose by the time of the start, because the job that began first may have just ended, and a command may be waiting
// for its result.
func dropSurplus(jobs []*Run) []*Run {
	ended := slices.DeleteFunc(slices.Clone(jobs), func(j *Run) bool { return j.job.Ending == "" })
	if len(ended) <= endedMax {
		return jobs
	}
	first := slices.MinFunc(ended, func(a, b *Run) int { return cmp.Compare(a.job.Ended, b.job.Ended) })
	return slices.DeleteFunc(jobs, func(j *Run) bool { return j == first })
}

// conclude returns j marked as ended: completed, cancelled or failed, according to err, the result of the job's work.
func conclude(j api.Job, err error, now time.Time) api.Job {
	j.State = events.JobIsConcluded
	j.Ended = events.InstantOf(now)
	switch {
	case err == nil:
		j.Ending = events.JobCompleted
		// The progress is Cur of End bytes. A job that has counted no bytes shows as 1 of 1, so that it looks complete too.
		j.End = max(j.Cur, 1)
		j.Cur = j.End
	case errors.Is(err, ErrCancelled):
		j.Ending = events.JobCancelled
	default:
		j.Ending = events.JobFailed
		j.Error = prose.Of(err)
		j.Code = fault.CodeOf(err)
	}
	return j
}

// All returns the jobs, oldest first, without those that ended more than [events.JobsKept] ago. The channel is closed
// when a job changes its state.
func (r *Runner) All() (all []api.Job, changed <-chan struct{}) {
	changed = r.changed.Watch()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, run := range r.runs {
		if j := run.describe(); j.Ending == "" || time.Since(j.Ended.Time()) <= events.JobsKept {
			all = append(all, j)
		}
	}
	return all, changed
}

// Open returns the jobs that have not ended.
func (r *Runner) Open() []api.Job {
	all, _ := r.All()
	return slices.DeleteFunc(all, func(j api.Job) bool { return j.Ending != "" })
}

// List implements [Source].
func (r *Runner) List(_ context.Context, image string) ([]api.Job, <-chan struct{}, error) {
	all, changed := r.All()
	return slices.DeleteFunc(all, func(j api.Job) bool { return image != "" && j.Image != image }), changed, nil
}

// Control implements [Source].
func (r *Runner) Control(_ context.Context, j api.Job, request api.JobVerbRequest) (api.Job, error) {
	defer r.changed.Notify()
	r.mu.Lock()
	defer r.mu.Unlock()
	i := slices.IndexFunc(r.runs, func(run *Run) bool { return run.job.ID == j.ID })
	if i < 0 {
		return api.Job{}, fault.New(fault.NotFound, "%s has no job %s", r.directory, j.ID)
	}
	run := r.runs[i]
	if err := run.describe().CheckVerb(request.Verb); err != nil {
		return api.Job{}, err
	}
	switch request.Verb {
	case events.JobCancel:
		run.job.State = events.JobIsAborting
		run.cancel(ErrCancelled)
	case events.JobLimit:
		run.job.Bandwidth = request.Bandwidth
	case events.JobPause:
		run.job.State = events.JobIsPaused
	default:
		run.job.State = events.JobIsRunning
	}
	return run.describe(), nil
}

// Describe returns the job as it is listed.
func (r *Run) Describe() api.Job {
	r.runner.mu.Lock()
	defer r.runner.mu.Unlock()
	return r.describe()
}

// describe is [Run.Describe] for a caller that holds the runner's lock.
func (r *Run) describe() api.Job {
	j := r.job
	if j.Ending == "" {
		done, left := r.Meter.Progress()
		j.Cur = done
		j.End = done + max(left, 1) // Cur == End would suggest that the job has completed
	}
	return j
}

// Update lets the job's work add to its description.
func (r *Run) Update(change func(*api.Job)) {
	r.runner.mu.Lock()
	defer r.runner.mu.Unlock()
	change(&r.job)
}

// Ended is closed when the job's end is recorded.
func (r *Run) Ended() <-chan struct{} { return r.ended }

// Wait waits for the job's end, and returns its error.
func (r *Run) Wait() error {
	<-r.ended
	return r.err
}

func (r *Run) limit() (Limit, <-chan struct{}, error) {
	changed := r.runner.changed.Watch()
	j := r.Describe()
	return Limit{Bandwidth: j.Bandwidth, Paused: j.State == events.JobIsPaused}, changed, nil
}
