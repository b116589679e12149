package replayer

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

// errCancelled ends the work of a job that is not to go on.
var errCancelled = errors.New("its job was cancelled")

// jobs keeps the record of the copy's first syncs, resyncs and verifications, of which one goes on at a time.
// The work does not wait for a log that takes nothing: the record is stored later then.
type jobs struct {
	dir      *directory
	progress atomic.Pointer[meter]   // of the running job; nil: it has not begun to work in this process
	shown    atomic.Pointer[api.Job] // the newest, for a status, which does not wait for the log
	unstored chan struct{}           // holds a token while the log may lack something

	mu     sync.Mutex               // is held while the record is stored
	record *events.CopyJobsRecorded // nil before recall
	// endVerification ends the verification that runs; nil while none does.
	endVerification func()
	// giveUp has the copy opened anew, which ends its resync, and returns where it stands. It is nil while
	// none is open.
	giveUp func() events.Position
}

func newJobs(dir *directory) *jobs { return &jobs{dir: dir, unstored: make(chan struct{}, 1)} }

// recall reads, once, what earlier holders have recorded. All other methods come after it.
func (j *jobs) recall(ctx context.Context) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.record != nil {
		return nil
	}
	record, err := j.dir.RecallCopyJobs(ctx)
	if err != nil {
		return err
	}
	j.record = record
	j.show()
	j.dir.NoteCopyJobs(record)
	if job := record.Running(); job != nil && job.Type == events.JobVerify {
		// What it had found is gone, and so is who waited for that.
		j.conclude(events.JobFailed, errors.New("the process that verified has ended: verify again"))
		j.storeSoon(ctx)
	}
	return nil
}

// running returns the job that goes on; it has no type if there is none.
func (j *jobs) running() events.CopyJob {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.record == nil || j.record.Running() == nil {
		return events.CopyJob{}
	}
	return *j.record.Running()
}

// cancelled returns the newest request for a resync that was cancelled, and where the copy stood.
func (j *jobs) cancelled() (request uint64, at events.Position) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.record.CancelledRequest, j.record.CancelledAt
}

// beginCopying begins a first sync or a resync. If either goes on, that is the job: both end in a complete
// copy, and which way leads there depends on what the node has.
func (j *jobs) beginCopying(ctx context.Context, t events.JobType, lacksPoint bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if ctx.Err() != nil { // perhaps by a cancel, which must not be followed by a new job
		return
	}
	if job := j.record.Running(); job != nil && job.Type == events.JobVerify {
		j.endVerification()
		j.conclude(events.JobFailed, errors.New("the copy is made anew"))
	}
	job := j.record.Running()
	switch {
	case job == nil:
		j.begin(t)
		job, j.record.CancelledAt = j.record.Running(), 0
	case job.LacksPoint == lacksPoint && !job.Decided:
		return
	}
	job.LacksPoint, job.Decided = lacksPoint, false
	j.storeSoon(ctx)
}

// beginVerifying begins a verification that end cuts off, unless another job goes on.
func (j *jobs) beginVerifying(ctx context.Context, end func()) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.record.Running() != nil {
		return j.newest().Refuse(string(events.JobVerify))
	}
	j.begin(events.JobVerify)
	j.endVerification = end
	j.storeSoon(ctx)
	return nil
}

// setDecided records whether the new copy takes the old one's place, before it does. No cancel is taken then.
func (j *jobs) setDecided(ctx context.Context, decided bool) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	job := j.record.Running()
	if job == nil {
		return errCancelled
	}
	job.Decided = decided
	j.storeSoon(ctx)
	return nil
}

// end ends the job that goes on, if it is of one of the types. why may be nil.
func (j *jobs) end(ctx context.Context, ending events.JobEnding, why error, types ...events.JobType) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, t := range types {
		if j.record != nil && j.record.Running() != nil && j.record.Running().Type == t {
			j.conclude(ending, why)
			j.storeSoon(ctx)
		}
	}
}

// endCopying ends the first sync or resync that goes on, if one does.
func (j *jobs) endCopying(ctx context.Context, ending events.JobEnding, why error) {
	j.end(ctx, ending, why, events.JobFirstSync, events.JobResync)
}

// cancel ends the job with an id, and its work. usable says that there is a complete copy.
func (j *jobs) cancel(ctx context.Context, id string, usable bool) (api.Job, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	job, here, name := j.newest(), j.dir.here(), j.dir.Name.String()
	if job.ID != id {
		return api.Job{}, fault.New(fault.Busy, "job %s of %s has ended", id, name)
	}
	if err := job.Take(events.JobCancel); err != nil {
		return api.Job{}, err
	}
	switch {
	case job.Type == events.JobVerify:
		j.endVerification()
	case !usable || j.giveUp == nil:
		return api.Job{}, fault.New(fault.Busy, "job %s of %s cannot be cancelled, because no copy here could go on without it: `%s` gives the replica up",
			job.Type, name, here.Says("mirror", "remove", name))
	default:
		j.record.CancelledRequest, j.record.CancelledAt = j.dir.asked.number, j.giveUp()
	}
	j.conclude(events.JobCancelled, nil)
	return j.newest(), j.store(ctx)
}

func (j *jobs) setGiveUp(giveUp func() events.Position) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.giveUp = giveUp
}

// described returns the jobs as they are recorded.
func (j *jobs) described() []api.Job {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.dir.DescribeCopyJobs(j.record)
}

// keepStored stores what the log has not taken, until ctx ends.
func (j *jobs) keepStored(ctx context.Context) {
	for {
		select {
		case <-j.unstored:
		case <-ctx.Done():
			return
		}
		wait.Sleep(ctx, time.Second)
		j.mu.Lock()
		j.storeSoon(ctx)
		j.mu.Unlock()
		if ctx.Err() != nil || j.dir.Tenure.Over() {
			return
		}
	}
}

// What follows is called under the lock.

func (j *jobs) newest() api.Job {
	all := j.dir.DescribeCopyJobs(j.record)
	if len(all) == 0 {
		return api.Job{}
	}
	return all[len(all)-1]
}

func (j *jobs) show() {
	job := j.newest()
	j.shown.Store(&job)
}

func (j *jobs) begin(t events.JobType) {
	j.progress.Store(nil)
	j.record.Begin(t, events.InstantOf(time.Now()))
}

func (j *jobs) conclude(ending events.JobEnding, why error) {
	job, reason := j.record.Running(), ""
	_, job.Bytes = j.progress.Load().extent()
	if why != nil {
		reason = why.Error()
	}
	if ending == events.JobFailed {
		job.Code = string(fault.CodeOf(why))
	}
	j.record.End(ending, reason, events.InstantOf(time.Now()))
}

// store stores the record, also when the work has just ended. If that fails it is tried again.
func (j *jobs) store(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), j.dir.timeouts.Request)
	defer cancel()
	j.show()
	err := j.dir.RecordCopyJobs(ctx, j.record)
	if err != nil {
		signal(j.unstored)
	}
	return err
}

func (j *jobs) storeSoon(ctx context.Context) {
	if err := j.store(ctx); err != nil {
		j.dir.Log.Debug("the jobs are recorded later", "error", err)
	}
}
