package follow

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
)

// ErrCancelled ends the work of a cancelled job.
var ErrCancelled = errors.New("its job was cancelled")

// Jobs maintains the record of the copy's first syncs, resyncs and verifications, of which one runs at a time. If
// POSITIONS rejects the record, the work continues and the record is stored later.
type Jobs struct {
	dir      *Directory
	Meter    atomic.Pointer[Meter]   // of the running job; nil until it starts working in this process
	latest   atomic.Pointer[api.Job] // the newest job, so that a status request need not wait for mu
	unstored chan struct{}           // signalled when storing the record has failed

	mu     sync.Mutex               // also held while the record is stored
	record *events.CopyJobsRecorded // nil before Load
	// endVerification cancels the running verification. It is nil while there is none.
	endVerification func()
	// abortResync makes the follower reopen the copy, which ends its resync, and returns the copy's position. It is nil
	// while no copy is open.
	abortResync func() events.Position
}

func newJobs(dir *Directory) *Jobs { return &Jobs{dir: dir, unstored: make(chan struct{}, 1)} }

// Load reads the record of the directory's jobs that earlier hosts left, unless it is loaded already. It marks an
// interrupted verification as failed. It must be called before any job is started or listed.
func (j *Jobs) Load(ctx context.Context) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.record != nil {
		return nil
	}
	record, err := j.dir.LoadCopyJobs(ctx)
	if err != nil {
		return err
	}
	j.record = record
	j.updateLatest()
	j.dir.EmitCopyJobEvents(record)
	if job := record.Running(); job != nil && job.Type == events.JobVerify {
		// Its findings are lost, and so is the client that waited for them.
		j.endRunning(events.JobFailed, errors.New("the process that ran the verification has ended: verify again"))
		j.storeOrRetry(ctx)
	}
	return nil
}

// Running returns the running job, or a job without a type if there is none.
func (j *Jobs) Running() events.CopyJob {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.record == nil || j.record.Running() == nil {
		return events.CopyJob{}
	}
	return *j.record.Running()
}

// Cancelled returns the number of the last cancelled resync request, and the copy's position at that time. at is zero
// if no resync was cancelled, or another has begun since.
func (j *Jobs) Cancelled() (request uint64, at events.Position) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.record.CancelledRequest, j.record.CancelledAt
}

// BeginCopying records the start of a first sync or resync, as t says, and fails a running verification. If a first
// sync or resync is recorded as running already, that job continues, whatever its type: both types end in a complete
// copy, and the node's files determine which work is needed. lacksPoint means that the resync is needed because the
// primary has restored to a restore point that the old copy lacks.
func (j *Jobs) BeginCopying(ctx context.Context, t events.JobType, lacksPoint bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if ctx.Err() != nil { // the job may just have been cancelled, and must then not be started again
		return
	}
	if job := j.record.Running(); job != nil && job.Type == events.JobVerify {
		j.endVerification()
		j.endRunning(events.JobFailed, errors.New("the copy is being rebuilt"))
	}
	job := j.record.Running()
	switch {
	case job == nil:
		j.begin(t)
		job = j.record.Running()
		j.record.CancelledAt = 0
	case job.LacksPoint == lacksPoint && !job.Decided: // the stored record needs no change
		return
	}
	job.LacksPoint = lacksPoint
	job.Decided = false
	j.storeOrRetry(ctx)
}

// BeginVerifying starts the job of a verification, unless another job is running. end cancels the verification.
func (j *Jobs) BeginVerifying(ctx context.Context, end func()) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.record.Running() != nil {
		return j.newest().Refuse(string(events.JobVerify))
	}
	j.begin(events.JobVerify)
	j.endVerification = end
	j.storeOrRetry(ctx)
	return nil
}

// SetDecided records whether the running resync has decided to replace the old copy with the staging copy. After that
// decision, the job cannot be cancelled. SetDecided returns [ErrCancelled] if no job is running.
func (j *Jobs) SetDecided(ctx context.Context, decided bool) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	job := j.record.Running()
	if job == nil {
		return ErrCancelled
	}
	job.Decided = decided
	j.storeOrRetry(ctx)
	return nil
}

// End ends the running job if it has one of the types. cause may be nil.
func (j *Jobs) End(ctx context.Context, ending events.JobEnding, cause error, types ...events.JobType) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, t := range types {
		if j.record != nil && j.record.Running() != nil && j.record.Running().Type == t {
			j.endRunning(ending, cause)
			j.storeOrRetry(ctx)
		}
	}
}

// EndCopying ends the running first sync or resync, if there is one.
func (j *Jobs) EndCopying(ctx context.Context, ending events.JobEnding, cause error) {
	j.End(ctx, ending, cause, events.JobFirstSync, events.JobResync)
}

// Cancel ends the job id and its work. usable means that there is a complete copy to fall back to; without one only a
// verification can be cancelled.
func (j *Jobs) Cancel(ctx context.Context, id string, usable bool) (api.Job, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	job := j.newest()
	here := j.dir.Here()
	name := j.dir.Name.String()
	if job.ID != id {
		return api.Job{}, fault.New(fault.Busy, "job %s of %s has ended", id, name)
	}
	if err := job.CheckVerb(events.JobCancel); err != nil {
		return api.Job{}, err
	}
	switch {
	case job.Type == events.JobVerify:
		j.endVerification()
	case !usable || j.abortResync == nil:
		return api.Job{}, fault.New(fault.Busy,
			"job %s of %s cannot be cancelled, because no copy here could go on without it: `%s` gives the replica up",
			job.Type, name, here.Command("mirror", "remove", name))
	default:
		// Record which request was cancelled, and the copy's position. The copy is not resynced automatically while it stays
		// at that position.
		position := j.abortResync()
		j.record.CancelledRequest = j.dir.Resync.Number
		j.record.CancelledAt = position
	}
	j.endRunning(events.JobCancelled, nil)
	return j.newest(), j.Store(ctx)
}

// SetAbortResync sets the function with which Cancel ends a resync. It is nil while no copy is open.
func (j *Jobs) SetAbortResync(abort func() events.Position) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.abortResync = abort
}

// List returns the recorded jobs.
func (j *Jobs) List() []api.Job {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.dir.DescribeCopyJobs(j.record)
}

// RetryStore writes the record of the jobs again, a second after each failure of [Jobs.Store]. It returns when ctx ends
// or the host's token is revoked.
func (j *Jobs) RetryStore(ctx context.Context) {
	for wait.Receive(ctx, j.unstored) {
		wait.Sleep(ctx, time.Second)
		j.mu.Lock()
		j.storeOrRetry(ctx)
		j.mu.Unlock()
		if ctx.Err() != nil || j.dir.Token.Revoked() {
			return
		}
	}
}

// The caller of the following methods holds mu.

func (j *Jobs) newest() api.Job {
	all := j.dir.DescribeCopyJobs(j.record)
	if len(all) == 0 {
		return api.Job{}
	}
	return all[len(all)-1]
}

func (j *Jobs) updateLatest() {
	job := j.newest()
	j.latest.Store(&job)
}

func (j *Jobs) begin(t events.JobType) {
	j.Meter.Store(nil)
	j.record.Begin(t, events.InstantOf(time.Now()))
}

// endRunning records the end of the running job, with its size and its cause, if any.
func (j *Jobs) endRunning(ending events.JobEnding, cause error) {
	job := j.record.Running()
	_, job.Bytes = j.Meter.Load().Extent()
	reason := ""
	if cause != nil {
		reason = cause.Error()
	}
	if ending == events.JobFailed {
		job.Code = string(fault.CodeOf(cause))
	}
	j.record.End(ending, reason, events.InstantOf(time.Now()))
}

// Store writes the record of the jobs to the stream POSITIONS, even if ctx has ended. After a failure,
// [Jobs.RetryStore] repeats the write. The caller holds mu.
func (j *Jobs) Store(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), j.dir.Timeouts.Request)
	defer cancel()
	j.updateLatest()
	err := j.dir.RecordCopyJobs(ctx, j.record)
	if err != nil {
		wait.Wake(j.unstored)
	}
	return err
}

func (j *Jobs) storeOrRetry(ctx context.Context) {
	if err := j.Store(ctx); err != nil {
		j.dir.Log.Debug("recording the jobs failed; retrying", "error", err)
	}
}
